//go:build unix

package simulation

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// change gives a receiver another behaviour. If that repairs a failure that lingers, the operator
// runs one command.
func (l *life) change(r *receiver, b behaviour) {
	r.answer(b)
	if b.cause != "" || !r.lingered {
		return
	}
	// A response from before the repair could pause the target again.
	l.await("the attempts of "+r.name+" to end", testkit.Limit, func() bool {
		_, metrics := l.get("/metrics")
		return strings.Contains(metrics, fmt.Sprintf("outlog_consumer_handling_seconds{consumer=%q} 0\n", r.name))
	})
	l.outlog(l.folder, "consumers", "resume", r.name)
}

// postHealthy posts the only event of a new aggregate, which every target wants, and returns its
// index in the ledger.
func (l *life) postHealthy() int {
	n, e := l.enter(nil)
	e.aggregate, e.kind = fmt.Sprint(healthyAggregate, n), "Paid"
	l.postEvent(n, e)
	return n
}

// checkHealthyAggregate checks that a new aggregate's event reaches every receiver that accepts
// it, however many other events and targets fail. The manual has one exception: Retry-After for
// several aggregates in a row may hold the whole target, and that must then be reported.
func (l *life) checkHealthyAggregate() {
	n := l.postHealthy()
	for _, r := range l.targets {
		if b := r.current(); b.cause == "" {
			l.await(fmt.Sprintf("event %d at %s", n, r.name), testkit.Limit, func() bool {
				_, arrived := r.got()[n]
				held := !arrived && b.lingers && l.isStalled(r)
				if held {
					l.t.Logf("event %d waits for a hold of %s", n, r.name)
				}
				return arrived || held
			})
		}
	}
}

// isStalled reports whether outlog says that a target's deliveries stand still.
func (l *life) isStalled(r *receiver) bool {
	_, metrics := l.get("/metrics")
	return strings.Contains(metrics, fmt.Sprintf("outlog_consumer_stalled{consumer=%q} 1\n", r.name))
}

// TestStandstillsAreReported gives each way of failing a target of its own, next to a healthy
// one. Every tool reports each standstill with its cause, and so does an alarm.
// After the repair and one command, everything arrives and nothing is reported any more.
func TestStandstillsAreReported(t *testing.T) {
	testkit.OnlyWhole(t) // it waits for 45 s
	t.Parallel()
	l := newLife(t, 0, rand.New(rand.NewPCG(testkit.Seed(t), 0)))
	var stalled []*receiver
	for i, b := range failures {
		r := newReceiver(t, fmt.Sprint("target-", i), "*")
		r.answer(b)
		if l.targets = append(l.targets, r); b.cause != "" {
			stalled = append(stalled, r)
		}
	}
	l.configure()
	l.start()
	l.postHealthy()
	l.postHealthy()
	for range 5 {
		l.commit()
	}
	l.await("an alarm for every stalled target", testkit.Limit, func() bool {
		l.checkHealthyAggregate()
		time.Sleep(time.Second)
		return slices.ContainsFunc(l.pager.all(), func(a arrival) bool {
			return !slices.ContainsFunc(stalled, func(r *receiver) bool { return !strings.Contains(a.Summary, r.name) })
		})
	})

	code, ready := l.get("/readyz")
	require.Equal(t, http.StatusServiceUnavailable, code)
	_, overview := l.get("/status")
	_, metrics := l.get("/metrics")
	status, doctor := l.exits(0, "status"), l.exits(1, "doctor")
	require.Regexp(t, `^CRITICAL - `, l.exits(2, "status", "--check"))
	for _, r := range l.targets {
		if !slices.Contains(stalled, r) {
			require.Contains(t, metrics, fmt.Sprintf("outlog_consumer_stalled{consumer=%q} 0\n", r.name))
			continue
		}
		require.Contains(t, metrics, fmt.Sprintf("outlog_consumer_stalled{consumer=%q} 1\n", r.name))
		_, page := l.get("/status/target/" + r.name)
		for _, text := range []string{ready, overview, page, status, doctor} {
			require.Regexp(t, r.name+" (has )?"+r.current().cause, text)
		}
	}

	told := map[string]bool{}
	for _, a := range l.pager.all() {
		require.True(t, a.Alarm, "good news during the outage: %s", a.Text)
		require.False(t, told[a.Summary], "an alarm names no new target: %s", a.Text)
		told[a.Summary] = true
	}

	l.settle()
	l.await("status --check to be OK", testkit.Limit, func() bool { return l.command(l.folder, "status", "--check").Run() == nil })
	l.service.stop()
	l.checkArrivals()
}

// TestHealthyLifeIsSilent, although outlog gets a tenth of a processor, and restarts.
func TestHealthyLifeIsSilent(t *testing.T) {
	testkit.OnlyWhole(t) // it takes 50 s
	t.Parallel()
	l := newLife(t, 0, rand.New(rand.NewPCG(testkit.Seed(t), 0)))
	l.start()
	for _, seconds := range []int{5, 45} {
		for range seconds {
			l.service.signal(syscall.SIGSTOP)
			time.Sleep(900 * time.Millisecond)
			l.service.signal(syscall.SIGCONT)
			time.Sleep(100 * time.Millisecond)
			l.commit()
		}
		l.service.stop()
		l.start()
	}
	l.settle()
	l.service.stop()
	require.Empty(t, l.pager.all())
	require.NotContains(t, l.outlog(l.folder, "history"), "trouble")
}

// await polls until done reports true, and fails the test after the given time.
func (l *life) await(what string, within time.Duration, done func() bool) {
	l.t.Helper()
	for end := time.Now().Add(within); !done(); time.Sleep(5 * time.Millisecond) {
		require.True(l.t, time.Now().Before(end), "waited in vain for %s", what)
	}
}

// get requests a path of the service, and returns the status and the body.
func (l *life) get(path string) (int, string) {
	response, err := http.Get(l.service.url + path)
	require.NoError(l.t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(l.t, err)
	return response.StatusCode, string(body)
}

// exits runs a command that must end with the given status, and returns its output.
func (l *life) exits(status int, args ...string) string {
	cmd := l.command(l.folder, args...)
	out, err := cmd.CombinedOutput()
	require.Equal(l.t, status, cmd.ProcessState.ExitCode(), "outlog %v: %v: %s", args, err, out)
	return string(out)
}
