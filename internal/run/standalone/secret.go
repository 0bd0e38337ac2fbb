package standalone

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"

	"outlog/internal/base/platform"
	"outlog/internal/cli"
	"outlog/internal/cli/locate"
	"outlog/internal/deliver/webhook"
	"outlog/internal/health/notify"
	runner "outlog/internal/run"
	"outlog/internal/run/installation"
)

// secretCmd prints the secret with which a webhook's receiver verifies signatures.
type secretCmd struct {
	configFile
	cli.JSONFlag
	DB     string `name:"db" placeholder:"FILE" help:"SQLite file of the application."`
	Dir    string `predictor:"dir" env:"-" placeholder:"DIR" help:"Data directory of the service."`
	Target string `arg:"" help:"Name of a webhook target, or notify. A target that was given on the command line of run is named webhook."`
}

// secretDocument is the output of secret.
type secretDocument struct {
	Target string `json:"target"`
	Secret string `json:"secret"`
}

// Run prints only the secret, so that a script can capture it.
func (c *secretCmd) Run(ctx context.Context, out cli.Output) error {
	if log, found := findGoProgram(ctx, c.request()); found {
		return cli.GoProgramError(log, "its notifications are unsigned, and it sets the secrets of its webhooks in its code")
	}

	secret, err := c.findSecret(ctx, out)
	if err != nil {
		return err
	}
	return c.Show(out.Out, secretDocument{c.Target, secret.Reveal()}, func(w io.Writer) error {
		_, err := fmt.Fprintln(w, secret.Reveal())
		return err
	})
}

// request returns the command line for package installation. With --dir or --db, the working directory does not count.
func (c *secretCmd) request() installation.Request {
	request := installation.Request{Purpose: installation.Operate, File: c.File}
	switch {
	case c.DB != "":
		request.Flags = map[string][]string{"db": {c.DB}}
	case c.Dir != "":
		request.Flags = map[string][]string{"dir": {c.Dir}}
	default:
		request.Purpose = installation.Check
	}
	return request
}

// findSecret returns the target's first configured secret, or else its generated one.
func (c *secretCmd) findSecret(ctx context.Context, out cli.Output) (secret webhook.Secret, err error) {
	generatedSecret := func(dir, name string) (webhook.Secret, error) {
		runner.RepairSecretFiles(ctx, dir)
		return webhook.GeneratedSecret(dir, name)
	}

	dir, err := c.explicitDir()
	if err != nil {
		return secret, err
	}
	flags := &runFlags{configFile: c.configFile}
	if dir != "" {
		input, _ := installation.Find(installation.Request{Purpose: installation.Operate, Flags: map[string][]string{"dir": {dir}}})
		flags.File = cmp.Or(c.File, input.File)
		if flags.File == "" {
			return generatedSecret(dir, c.Target) // Only outlog.yaml can configure a secret.
		}
		flags.flagValues()["dir"] = []string{dir}
	}

	config, err := flags.loadForKeys("deliver." + c.Target + ".secrets")
	if err != nil {
		return secret, err
	}
	if err := checkChosenDir(out.Err, flags.request(installation.Check), config.Dir); err != nil {
		return secret, err
	}

	target, err := config.Target(c.Target)
	if err != nil {
		// The service may have got the receiver from --notify or --webhook.
		mayBeFromFlag := c.Target == notify.RecipientKey || (dir != "" && c.Target == "webhook")
		if mayBeFromFlag {
			return generatedSecret(config.Dir, c.Target)
		}
		return secret, err
	}

	hook, ok := target.To.(*webhook.Webhook)
	if !ok {
		return secret, fmt.Errorf("%s is a %s target; only webhooks are signed", target.Name, target.Describe().Kind)
	}
	if runner.UsesGeneratedSecret(*target) {
		owner, err := runner.SecretOwner(ctx, config.Dir, config.Targets, *target)
		if err != nil {
			return secret, err
		}
		return generatedSecret(config.Dir, owner)
	}
	return webhook.ParseSecret(hook.Secrets[0])
}

// explicitDir returns the data directory that --db or --dir selects, or "" if neither is given.
func (c *secretCmd) explicitDir() (string, error) {
	if c.DB == "" && c.Dir == "" {
		return "", nil
	}
	if c.DB == "" {
		return cmp.Or(installation.Log(c.Dir).Options().Dir, platform.DataDirOf(c.Dir)), nil
	}

	dir := platform.DataDirOf(c.DB)
	if locate.HasLog(dir) {
		return dir, nil
	}
	if _, err := os.Stat(c.DB); err != nil {
		return "", fmt.Errorf("%w; --db names the application's SQLite file", err)
	}
	return dir, nil
}
