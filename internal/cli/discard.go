package cli

import (
	"context"

	"outlog/internal/admin"
)

type discardCmd struct {
	dataDir
	jsonFlag
	selection
	Failing bool   `help:"Also give up failing events, which would be retried. An event that is named by its id needs no flag."`
	Reason  string `required:"" placeholder:"TEXT" help:"Your reason, which is kept with each event."`
}

// discardedDocument is the output of discard.
type discardedDocument struct {
	Discarded int `json:"discarded"`
}

// Run gives up the selected deliveries.
func (c *discardCmd) Run(ctx context.Context, out output) error {
	db, err := c.openWriter(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	n, err := c.act(ctx, db, c.notes(out), c.Dir, func(ctx context.Context) (int, error) {
		s := c.selector()
		if c.Failing {
			s.States = admin.Dead | admin.Retrying
		}
		return admin.Discard(ctx, db, s, c.Reason)
	})
	if err != nil {
		return err
	}
	return c.say(out.Out, discardedDocument{n}, "%d discarded\n", n)
}
