package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"strings"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/deliver"
	"outlog/internal/deliver/webhook"
	"outlog/internal/engine/dispatch"
	"outlog/internal/service/locate"
	"outlog/internal/service/notify"
	runner "outlog/internal/service/run"
	"outlog/internal/source/appfile"
)

// secretCmd prints the secret with which a webhook's receiver verifies signatures.
type secretCmd struct {
	configFile
	jsonFlag
	DB     string `name:"db" placeholder:"FILE" help:"SQLite file of the application."`
	Dir    string `predictor:"dir" env:"-" placeholder:"DIR" help:"Data directory of the service."`
	Target string `arg:"" help:"Name of a webhook target, or notify. The target that run --webhook adds is named webhook."`
}

// secretDocument is the output of secret.
type secretDocument struct {
	Target string `json:"target"`
	Secret string `json:"secret"`
}

// Run prints only the secret, so that a script can capture it.
func (c *secretCmd) Run(out output) error {
	s, err := c.find(out)
	if err != nil {
		return err
	}
	return c.write(out.Out, secretDocument{c.Target, s.Reveal()}, func(w io.Writer) error {
		_, err := fmt.Fprintln(w, s.Reveal())
		return err
	})
}

// warnIfSecretChanged warns if this command's generated secret differs from the secret that the
// service has signed with.
func warnOfOtherSecret(out output, dir, name string) {
	if err := runner.CheckSecret(dir, name); err != nil {
		fmt.Fprintf(out.Err, "outlog: warning: %s, so this command uses a new one; %s\n", human.Printable(err.Error()), runner.SecretAdvice)
	}
}

// findSecret returns the target's first configured secret, or else its generated one.
func (c *secretCmd) find(out output) (s webhook.Secret, err error) {
	made := func(dir string) (webhook.Secret, error) {
		warnOfOtherSecret(out, dir, c.Target)
		return webhook.GeneratedSecret(dir, c.Target)
	}

	dir, err := c.explicitDir()
	if err != nil {
		return s, err
	}
	flags := &runFlags{configFile: c.configFile}
	if dir != "" {
		input, _ := locate.Find(locate.Request{Purpose: locate.Operate, Flags: map[string][]string{"dir": {dir}}})
		flags.File = cmp.Or(c.File, input.File)
		if flags.File == "" {
			return made(dir) // Only outlog.yaml can configure a secret.
		}
		flags.collected()["dir"] = []string{dir}
	}

	config, err := flags.readFor("deliver." + c.Target + ".secrets")
	if err != nil {
		return s, err
	}
	if err := checkFound(out.Err, flags.request(locate.Check), config.Dir); err != nil {
		return s, err
	}

	t, err := config.Target(c.Target)
	if err != nil {
		// The service may have got the receiver from --notify or --webhook.
		mayBeFromFlag := c.Target == notify.RecipientKey || (dir != "" && c.Target == "webhook")
		if mayBeFromFlag {
			return made(config.Dir)
		}
		return s, err
	}

	hook, ok := t.To.(*webhook.Webhook)
	if !ok {
		return s, fmt.Errorf("%s is a %s target; only webhooks are signed", t.Name, t.Describe().Kind)
	}
	if runner.HasMadeSecret(*t) {
		return made(config.Dir)
	}
	return webhook.ParseSecret(hook.Secrets[0])
}

// explicitDir returns the data directory that --db or --dir selects, or "" if neither is given.
func (c *secretCmd) explicitDir() (string, error) {
	if c.DB == "" && c.Dir == "" {
		return "", nil
	}
	if c.DB == "" {
		return cmp.Or(locate.Log(c.Dir).Options().Dir, appfile.Dir(c.Dir)), nil
	}

	dir := appfile.Dir(c.DB)
	if locate.IsLog(dir) {
		return dir, nil
	}
	if _, err := os.Stat(c.DB); err != nil {
		return "", fmt.Errorf("%w; --db names the application's SQLite file", err)
	}
	return dir, nil
}

// sendTestCmd sends a test event to a target, without storing it in the log.
type sendTestCmd struct {
	runFlags
	jsonFlag
	Target  string `arg:"" help:"Name of a target, or notify or heartbeat."`
	Type    string `default:"OutlogTest" placeholder:"TYPE" help:"Type of the event (${default})."`
	Payload string `placeholder:"JSON" help:"Payload of the event. With it, the target's when expression applies."`
}

// sendTestDocument is the output of send-test.
type sendTestDocument struct {
	Target  string `json:"target"`
	OK      bool   `json:"ok"`
	Took    string `json:"took"`
	Error   string `json:"error,omitempty"`   // The status and the response of a failed attempt.
	Request string `json:"request,omitempty"` // The method and the URL, with secrets masked.
	Sent    string `json:"sent,omitempty"`
	Status  string `json:"status,omitempty"`
	Answer  string `json:"answer,omitempty"`
}

// Run sends one event as a running node would, and shows the request and the response.
func (c *sendTestCmd) Run(ctx context.Context, out output) error {
	config, err := c.readSettings()
	if err != nil {
		return err
	}
	r, err := c.send(ctx, out, config)
	if err != nil {
		return err
	}

	d := sendTestDocument{
		Target:  c.Target,
		OK:      true,
		Took:    r.Duration.Round(time.Millisecond).String(),
		Request: r.Request,
		Sent:    string(r.RequestBody),
		Status:  r.Status,
		Answer:  r.Response,
	}
	if err := r.Err(); err != nil {
		d.OK = false
		d.Error = err.Error()
	}

	err = c.write(out.Out, d, func(w io.Writer) error { return d.print(w, r.Verdict) })
	if err != nil {
		return err
	}
	if !d.OK {
		return errReported
	}
	return nil
}

func (d sendTestDocument) print(w io.Writer, verdict dispatch.Verdict) error {
	outcome := d.Status
	if verdict == dispatch.Delivered {
		outcome = strings.TrimSuffix("accepted, "+outcome, ", ")
	}
	bodyLabel := "sent"
	if verdict == dispatch.Outage {
		bodyLabel = "body" // The request has probably not reached the receiver.
	}

	text := fmt.Sprintf("%s: %s (%s)\n", d.Target, outcome, d.Took)
	addPart := func(label, value string) {
		if value != "" {
			text += label + ": " + strings.TrimRight(value, "\n") + "\n"
		}
	}
	addPart("request", d.Request)
	addPart(bodyLabel, d.Sent)
	addPart("response", d.Answer)

	for line := range strings.Lines(text) {
		if _, err := fmt.Fprintln(w, human.Printable(strings.TrimRight(line, "\r\n"))); err != nil {
			return err
		}
	}
	return nil
}

// loadSettings returns the settings. It tolerates missing secrets, except those of the tested
// receiver.
func (c *sendTestCmd) readSettings() (*runner.Config, error) {
	config, err := c.readService()
	if config == nil {
		return nil, err
	}
	if c.testsSetting(config) {
		return config, errorsFor(err, c.Target)
	}
	return config, errorsFor(err, "deliver."+c.Target)
}

// isNotifyOrHeartbeat reports whether the argument means the setting notify or heartbeat. A
// target with the same name takes precedence.
func (c *sendTestCmd) testsSetting(config *runner.Config) bool {
	isSetting := c.Target == notify.RecipientKey || c.Target == notify.MonitorKey
	if _, err := config.Target(c.Target); err == nil {
		return false
	}
	return isSetting
}

// send makes one attempt. A failed attempt is a result. An error means that no attempt was
// possible.
func (c *sendTestCmd) send(ctx context.Context, out output, config *runner.Config) (r deliver.SendResult, err error) {
	t, err := config.Target(c.Target)
	isSetting := c.testsSetting(config)
	needsFlag := (isSetting && config.Recorded(c.Target)) || config.Recorded("deliver."+c.Target+".webhook")

	switch {
	case needsFlag:
		return r, fmt.Errorf("the service was started with --%s, whose value is not recorded because it may hold a secret; give this command the same --%[1]s", c.Target)
	case isSetting && c.Target == notify.RecipientKey:
		return sendTestNotification(ctx, out, config)
	case isSetting:
		return sendTestHeartbeat(ctx, config)
	case err != nil:
		return r, err
	case t.Describe().IsPull:
		return r, fmt.Errorf("%s is a pull target, so its workers ask for events; with outlog running, try `%s -X POST http://%s/pull/%s`, with the workers' token if they need one", t.Name, platform.ByShell("curl", "curl.exe"), config.Access.Addr, url.PathEscape(t.Name))
	}

	var payload []byte
	if c.Payload != "" {
		payload = []byte(c.Payload)
		if err := json.Unmarshal(payload, new(json.RawMessage)); err != nil {
			return r, fmt.Errorf("--payload is not JSON: %w", err)
		}
	}

	tenant := ""
	if config.Pattern != nil {
		tenant = "test"
	}
	e, err := deliver.NewTenantTestEvent(tenant, c.Type, payload)
	if err != nil {
		return r, err
	}

	if runner.HasMadeSecret(*t) {
		warnOfOtherSecret(out, config.Dir, t.Name)
	}
	return deliver.SendOnce(ctx, *t, config.Dir, e)
}

func sendTestNotification(ctx context.Context, out output, config *runner.Config) (r deliver.SendResult, err error) {
	if config.Notify == nil {
		return r, errors.New("no recipient of notifications is set; set the key notify, or use --notify")
	}
	to, err := runner.Notifier(config.Config)
	if err != nil {
		return r, err
	}
	if to.Signs {
		warnOfOtherSecret(out, config.Dir, notify.RecipientKey)
	}

	began := time.Now()
	shortenedTo, err := to.Test(ctx)
	r = sendingOf(err, time.Since(began))
	if r.OK() && shortenedTo > 0 {
		r.Status = "but only when shortened to " + human.Count(int64(shortenedTo), "byte", "bytes") + "; long alarms are shortened in the same way"
	}
	return r, nil
}

func sendTestHeartbeat(ctx context.Context, config *runner.Config) (r deliver.SendResult, err error) {
	monitor := notify.NewMonitor(config.Config)
	if monitor == nil {
		return r, errors.New("no heartbeat is set; set the key heartbeat, or use --heartbeat")
	}

	began := time.Now()
	err = monitor.Ping(ctx)
	return sendingOf(err, time.Since(began)), nil
}

// newSendResult returns the result of a test notification or heartbeat. It leaves out the
// request, whose URL is a secret.
func sendingOf(err error, took time.Duration) (r deliver.SendResult) {
	r.Duration = took
	if err == nil {
		r.Verdict = dispatch.Delivered
		return r
	}
	r.Status, r.Response, _ = strings.Cut(err.Error(), "\n")
	return r
}
