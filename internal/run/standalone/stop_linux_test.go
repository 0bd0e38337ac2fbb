package standalone_test

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// longJob has a backup that runs until the file finish exists, a short job, and a target.
const longJob = toFile + `
schedules:
  backup:
    cron: "@yearly"
    command: |
      trap 'echo cleaned up; exit 1' TERM
      echo begun > begun
      until test -e finish; do sleep 0.05 || true; done
  mail: { cron: "@yearly", command: echo sent > sent, backoff: 1h }
`

// startLongJob starts outlog with a drain_timeout, and waits until its backup runs. An empty script means that outlog
// has no application.
func startLongJob(t *testing.T, drainTimeout, script string) *parent {
	t.Parallel()
	p := newParent(t, longJob, script, "--drain-timeout", drainTimeout)
	if script == "" {
		p.Args = p.Args[:len(p.Args)-len([]string{"--", "sh", "-c", script})]
	}
	p.shell(emitCommand(1))
	require.NoError(t, p.Start())
	p.awaitOutput(`"ready"`)

	p.shell("outlog run-now backup")
	p.awaitInFile("begun", "begun")
	return p
}

// beginStop sends a signal, and waits until outlog waits for the job.
func (p *parent) beginStop(signal os.Signal) {
	require.NoError(p.t, p.Process.Signal(signal))
	p.awaitOutput("the stop waits for running jobs")
}

// requireStoppedJob waits until outlog has exited, and expects the job's last output and a reason in its history.
func (p *parent) requireStoppedJob(reason string) {
	p.t.Helper()
	_ = p.Wait() // The status is the application's.

	history := p.shell("outlog explain outlog_schedule/backup")
	require.Contains(p.t, history, "stopped by outlog: "+reason)
	require.Contains(p.t, history, "cleaned up")
}

const sleepingApplication = "exec sleep 600"

func TestStopWaitsForAJobAndKeepsDelivering(t *testing.T) {
	for name, script := range map[string]string{"alone": "", "with an application": sleepingApplication} {
		t.Run(name, func(t *testing.T) {
			if script == "" {
				testkit.OnlyInCI(t)
			}
			p := startLongJob(t, "3h", script)
			p.beginStop(syscall.SIGTERM)

			p.shell("outlog run-now mail; " + emitCommand(2))
			p.awaitInFile("got", `"aggregate_id":"2"`)
			p.shell("until outlog events | grep -q mail; do sleep 0.2; done; touch finish")
			_ = p.Wait()

			require.Regexp(t, `the run has succeeded.*backup`, p.out.String())
			require.NoFileExists(t, filepath.Join(p.Dir, "sent"), "no job begins during a stop")
			p.shell("outlog run --once")
			require.FileExists(t, filepath.Join(p.Dir, "sent"), "the run has no backoff")
		})
	}
}

func TestJobIsStoppedAfterDrainTimeout(t *testing.T) {
	p := startLongJob(t, "100ms", "")

	p.beginStop(syscall.SIGTERM)

	p.requireStoppedJob("drain_timeout is over")
	require.Zero(t, p.ProcessState.ExitCode())
}

func TestSecondCtrlCStopsAJob(t *testing.T) {
	testkit.OnlyInCI(t)
	for name, script := range map[string]string{"alone": "", "with an application": sleepingApplication} {
		t.Run(name, func(t *testing.T) {
			p := startLongJob(t, "3h", script)
			p.beginStop(syscall.SIGINT)

			time.Sleep(300 * time.Millisecond) // Signals within 100 ms count as one.
			require.NoError(t, p.Process.Signal(syscall.SIGINT))

			p.requireStoppedJob("it got a second signal")
		})
	}
}

func TestJobMayRunUntilTheApplicationHasEnded(t *testing.T) {
	testkit.OnlyInCI(t)
	const longerThanTheDefault = 7
	t.Parallel()
	script := fmt.Sprintf("trap 'sleep %d; touch finish; sleep 1; exit' TERM; touch up; sleep 600 & wait", longerThanTheDefault)
	p := newParent(t, longJob, script).removeDrainTimeout()
	require.NoError(t, p.Start())
	p.awaitInFile("up", "")
	p.shell("outlog run-now backup")
	p.awaitInFile("begun", "begun")

	p.beginStop(syscall.SIGTERM)
	_ = p.Wait()

	require.Regexp(t, `the run has succeeded.*backup`, p.out.String())
}

// TestNothingWaitsLongAfterACrash has a process that the application leaves behind, a job and a delivery. Each would
// outlast the test.
func TestNothingWaitsLongAfterACrash(t *testing.T) {
	testkit.OnlyInCI(t)
	p := startLongJob(t, "3h", "trap '' TERM; sleep 600 & until test -e crash; do sleep 0.05; done; exit 3")
	p.replaceInFile("outlog.yaml", "command: [tee, -a, got]", "command: [sh, -c, 'echo > hangs; exec sleep 600'], timeout: 1h")
	p.shell("outlog reload; " + emitCommand(1))
	p.awaitInFile("hangs", "\n")

	p.shell("touch crash")

	p.requireStoppedJob("the application has crashed")
	require.Equal(t, 3, p.ProcessState.ExitCode())
	require.NotContains(t, p.shell("outlog explain order/1"), "stopped by outlog", "the delivery has used no attempt")
}
