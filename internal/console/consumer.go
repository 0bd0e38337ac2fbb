package console

import (
	"fmt"
	"net/http"
	"slices"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/health"
	"outlog/node"
)

// consumerPage is the page of one consumer.
type consumerPage struct {
	health.Consumer
	Head    int64
	Groups  []admin.DeadGroup // its dead letters
	Letters []admin.DeadLetter
	Samples []node.Sample
}

// Mood is the colour of the page's first sentence.
func (p *consumerPage) Mood() string {
	switch {
	case p.Dead > 0:
		return "bad"
	case p.Paused || p.State() != "running":
		return "warn"
	}
	return "good"
}

// letters is how many dead letters a consumer's page lists one by one.
const letters = 100

func (c *console) consumer(w http.ResponseWriter, r *http.Request) {
	ctx, db, name := r.Context(), c.node.Store(), r.PathValue("name")
	s, err := admin.ReadStatus(ctx, db)
	if err != nil {
		c.fail(w, r, err)
		return
	}
	p := consumerPage{Head: s.Head, Samples: c.node.History()}
	i := slices.IndexFunc(s.Consumers, func(c health.Consumer) bool { return c.Name == name })
	switch {
	case i >= 0:
		p.Consumer = s.Consumers[i]
	case name == "relay":
		p.Consumer = health.Consumer{Name: name, Position: s.Relay.Position, Backlog: s.Relay.Backlog, Running: true}
	default:
		c.fail(w, r, fmt.Errorf("%w: %s", consumer.ErrUnknown, name))
		return
	}
	if p.Groups, err = admin.GroupDead(ctx, db, name); err == nil {
		p.Letters, err = admin.ListDead(ctx, db, name, letters)
	}
	if err != nil {
		c.fail(w, r, err)
		return
	}
	c.show(w, r, http.StatusOK, "consumer", name+" – outlog", &p)
}
