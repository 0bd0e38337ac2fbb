package standalone

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"outlog/internal/admin/serviceclient"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/cli"
	"outlog/internal/deliver"
	"outlog/internal/health"
	"outlog/internal/health/notify"
	runner "outlog/internal/run"
	"outlog/internal/run/alarms"
	"outlog/internal/run/installation"
	"outlog/node"
)

// sendTestCmd sends a test event to a target, without storing it in the log.
type sendTestCmd struct {
	runFlags
	cli.JSONFlag
	Target  string `arg:"" help:"Name of a target, or notify or heartbeat."`
	Type    string `default:"OutlogTest" placeholder:"TYPE" help:"Type of the event (${default})."`
	Payload string `placeholder:"JSON" help:"Payload of the event. With it, the target's when expression applies."`
}

// Run sends one event as a running node would, and shows the request and the response.
func (c *sendTestCmd) Run(ctx context.Context, out cli.Output) error {
	result, err := c.attempt(ctx, out)
	if err != nil {
		return err
	}
	return c.ShowTest(out, c.Target, result)
}

// attempt sends the test from this process, unless only a Go program knows the receiver.
func (c *sendTestCmd) attempt(ctx context.Context, out cli.Output) (result deliver.SendResult, err error) {
	var receiverFlags []string
	if c.Target == notify.RecipientKey || c.Target == notify.MonitorKey {
		receiverFlags = []string{c.Target}
	}
	if log, found := findGoProgram(ctx, c.request(installation.Check), receiverFlags...); found {
		return cli.SendThroughProgram(ctx, log, c.Target, c.token())
	}
	c.noteUntestedProgram(ctx, out)

	config, err := c.loadSettings()
	if err != nil {
		return result, err
	}
	return c.send(ctx, out, config)
}

func (c *sendTestCmd) token() string {
	return cmp.Or(strings.Join(c.values["token"], ""), os.Getenv("OUTLOG_TOKEN"))
}

// retestInService lets a service whose last notification has failed send a test too. Only that shows that its own
// settings and environment work again.
func (c *sendTestCmd) retestInService(ctx context.Context, out cli.Output, config *runner.Config) {
	owner, _ := serviceclient.Owner(node.DatabasePath(config.Dir)) // Without an owner, there are no reasons.
	token := cmp.Or(c.token(), config.Access.Token)
	isOfNotify := func(reason node.Reason) bool { return reason.Symptom == health.SymptomNotifyFails }
	if !slices.ContainsFunc(serviceclient.HealthReasons(ctx, owner, token), isOfNotify) {
		return
	}

	failure, err := serviceclient.PeerOf(*owner, token).SendTest(ctx, notify.RecipientKey)
	if err := cmp.Or(failure, err); err != nil {
		fmt.Fprintln(out.Err, "warning: the running service still cannot send a notification:", human.Printable(retry.FirstLine(err.Error())))
		return
	}
	fmt.Fprintln(out.Err, "The running service has sent a test too, because its last notification had failed.")
}

// loadSettings returns the settings. It tolerates missing secrets, except those of the tested
// receiver.
func (c *sendTestCmd) loadSettings() (*runner.Config, error) {
	config, err := c.loadForCheck()
	if config == nil {
		return nil, err
	}
	if c.isNotifyOrHeartbeat(config) {
		return config, relevantErrors(err, c.Target)
	}
	return config, relevantErrors(err, "deliver."+c.Target)
}

// isNotifyOrHeartbeat reports whether the argument means the setting notify or heartbeat. A
// target with the same name takes precedence.
func (c *sendTestCmd) isNotifyOrHeartbeat(config *runner.Config) bool {
	isSetting := c.Target == notify.RecipientKey || c.Target == notify.MonitorKey
	if _, err := config.Target(c.Target); err == nil {
		return false
	}
	return isSetting
}

// send makes one attempt. A failed attempt is a result. An error means that no attempt was
// possible.
func (c *sendTestCmd) send(ctx context.Context, out cli.Output, config *runner.Config) (result deliver.SendResult, err error) {
	target, err := config.Target(c.Target)
	isSetting := c.isNotifyOrHeartbeat(config)
	needsFlag := (isSetting && config.IsRecorded(c.Target)) || config.IsRecorded("deliver."+c.Target+".webhook")

	switch {
	case needsFlag:
		return result, fmt.Errorf("the service was started with --%s, "+
			"whose value is not recorded because it may hold a secret; give this command the same --%[1]s", c.Target)
	case isSetting && c.Target == notify.RecipientKey:
		if result, err = sendTestNotification(ctx, out, config); err == nil && result.OK() {
			c.retestInService(ctx, out, config)
		}
		return result, err
	case isSetting:
		return sendTestHeartbeat(ctx, config)
	case err != nil:
		return result, err
	case target.Describe().IsPull:
		return result, fmt.Errorf("%s is a pull target, so its workers ask for events; "+
			"with outlog running, try `%s -X POST http://%s/pull/%s`, with the header Authorization: Bearer TOKEN",
			target.Name, platform.ByShell("curl", "curl.exe"), config.Access.Addr, url.PathEscape(target.Name))
	}

	var payload []byte
	if c.Payload != "" {
		payload = []byte(c.Payload)
		if err := json.Unmarshal(payload, new(json.RawMessage)); err != nil {
			return result, fmt.Errorf("--payload is not JSON: %w", err)
		}
	}

	tenant := ""
	if config.Pattern != nil {
		tenant = "test"
	}
	e, err := deliver.NewTenantTestEvent(tenant, c.Type, payload)
	if err != nil {
		return result, err
	}

	spec := *target
	if runner.UsesGeneratedSecret(spec) {
		if spec.Name, err = runner.SecretOwner(ctx, config.Dir, config.Targets, spec); err != nil {
			return result, err
		}
	}
	return deliver.SendOnce(ctx, spec, config.Dir, e)
}

func sendTestNotification(ctx context.Context, out cli.Output, config *runner.Config) (result deliver.SendResult, err error) {
	if config.Notify == nil {
		return result, errors.New("no recipient of notifications is set; set the key notify, or use --notify")
	}
	runner.RepairSecretFiles(ctx, config.Dir)
	notifier, err := runner.NotificationRecipient(config.Config)
	if err != nil {
		return result, err
	}

	start := time.Now()
	shortenedTo, err := notifier.SendTest(ctx)
	result = cli.NewSendResult(err, time.Since(start))
	if result.OK() && shortenedTo > 0 {
		result.Status = "but only when shortened to " + human.Count(int64(shortenedTo), "byte", "bytes") +
			"; long alarms are shortened in the same way"
	}
	return result, nil
}

func sendTestHeartbeat(ctx context.Context, config *runner.Config) (result deliver.SendResult, err error) {
	monitor := alarms.NewMonitor(config.Config)
	if monitor == nil {
		return result, errors.New("no heartbeat is set; set the key heartbeat, or use --heartbeat")
	}

	start := time.Now()
	err = monitor.Ping(ctx)
	return cli.NewSendResult(err, time.Since(start)), nil
}

// noteUntestedProgram says so if a file, a flag or a variable has taken the place of a Go program's own receiver.
func (c *sendTestCmd) noteUntestedProgram(ctx context.Context, out cli.Output) {
	log := installation.Log(cmp.Or(c.request(installation.Check).ExplicitDir(), installation.FindDir()))
	if !c.JSON && cli.BelongsToGoProgram(ctx, log) {
		out.Note("", "this does NOT test the Go program, because an outlog.yaml, a flag or a variable names the receiver")
	}
}
