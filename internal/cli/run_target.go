package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/url"
	"os"
	"time"

	"outlog/internal/appfile"
	"outlog/internal/deliver"
	runner "outlog/internal/run"
)

// secretCmd prints what a webhook's receiver needs to verify it.
type secretCmd struct {
	configFile
	jsonFlag
	DB     string `name:"db" placeholder:"FILE" help:"SQLite file of the application, for a try without a configuration."`
	Dir    string `predictor:"dir" env:"-" placeholder:"DIR" help:"Data directory of serve, or of run --dir."`
	Target string `arg:"" help:"Name of a webhook target; that of run --webhook is webhook, that of --notify is notify."`
}

// secretDocument is the output of secret.
type secretDocument struct {
	Target string `json:"target"`
	Secret string `json:"secret"`
}

// Run prints the secret alone, so that a script can take it.
func (c *secretCmd) Run(out output) error {
	s, err := c.find()
	if err != nil {
		return err
	}
	return c.write(out.Out, secretDocument{c.Target, s.Reveal()}, func(w io.Writer) error {
		_, err := fmt.Fprintln(w, s.Reveal())
		return err
	})
}

func (c *secretCmd) find() (s deliver.Secret, err error) {
	if c.DB != "" {
		if _, err := os.Stat(c.DB); err != nil && !isLog(appfile.Dir(c.DB)) {
			return s, fmt.Errorf("%w; --db names the application's SQLite file", err)
		}
		return deliver.MadeSecret(appfile.Dir(c.DB), c.Target)
	}
	if c.Dir != "" {
		return deliver.MadeSecret(cmp.Or(dataDir{c.Dir}.options().Dir, appfile.Dir(c.Dir)), c.Target)
	}
	config, err := (&runFlags{configFile: c.configFile}).readInstalled()
	if err != nil {
		return s, err
	}
	t, err := config.Target(c.Target)
	if err != nil && c.Target == runner.NotifyTarget {
		return deliver.MadeSecret(config.Dir, c.Target)
	}
	if err != nil {
		return s, err
	}
	signer, ok := t.To.(deliver.Signer)
	if !ok {
		return s, fmt.Errorf("%s is a %s target; only webhooks are signed", t.Name, t.Describe().Kind)
	}
	return signer.SigningSecret(deliver.Env{Name: t.Name, Dir: config.Dir})
}

// sendTestCmd tries a target without touching the log.
type sendTestCmd struct {
	runFlags
	jsonFlag
	Target string `arg:"" help:"Name of a webhook or command target."`
	Type   string `default:"OutlogTest" placeholder:"TYPE" help:"Type of the event (${default})."`
}

// sendTestDocument is the output of send-test.
type sendTestDocument struct {
	Target string `json:"target"`
	OK     bool   `json:"ok"`
	Took   string `json:"took"`
	Error  string `json:"error,omitempty"` // with the answer
}

// Run sends one event as a running node would, and shows the answer.
func (c *sendTestCmd) Run(ctx context.Context, out output) error {
	config, err := c.readInstalled()
	if err != nil {
		return err
	}
	t, err := config.Target(c.Target)
	if err != nil {
		return err
	}
	if t.Describe().Pulled {
		return fmt.Errorf("workers ask for the events of %s; with outlog running, `curl -X POST http://%s/pull/%s` is one", t.Name, config.Access.Addr, url.PathEscape(t.Name))
	}
	e, err := deliver.Trial(c.Type, nil)
	if err != nil {
		return err
	}
	result, err := deliver.SendOnce(ctx, *t, config.Dir, e)
	if err != nil {
		return err
	}
	err = result.Err()
	d := sendTestDocument{Target: t.Name, OK: err == nil, Took: result.Took.Round(time.Millisecond).String()}
	if err != nil {
		d.Error = err.Error()
	}
	writeErr := c.write(out.Out, d, func(w io.Writer) error {
		text := "accepted"
		if err != nil {
			text = printable(d.Error)
		}
		_, err := fmt.Fprintf(w, "%s: %s (%s)\n", t.Name, text, d.Took)
		return err
	})
	if writeErr == nil && err != nil {
		writeErr = errReported
	}
	return writeErr
}
