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

// changeBehaviour gives a receiver another behaviour. If that repairs a failure that lingers, the operator
// resumes the target and retries its events.
func (sim *simulation) changeBehaviour(r *receiver, b behaviour) {
	r.setBehaviour(b)
	if b.cause != "" || !r.lingered {
		return
	}
	// A response from before the repair could pause the target again.
	sim.await("the attempts of "+r.name+" to end", testkit.Limit, func() bool {
		_, metrics := sim.get("/metrics")
		return strings.Contains(metrics, fmt.Sprintf("outlog_consumer_handling_seconds{consumer=%q} 0\n", r.name))
	})
	sim.outlog(sim.folder, "resume", r.name)
	sim.outlog(sim.folder, "retry", "--target", r.name) // The events that got Retry-After keep their own wait.
}

// postHealthy posts the only event of a new aggregate, which every target wants, and returns its
// index in the ledger.
func (sim *simulation) postHealthy() int {
	n, e := sim.addToLedger(nil)
	e.aggregate, e.kind = fmt.Sprint(healthyAggregate, n), "Paid"
	sim.postEvent(n, e)
	return n
}

// checkHealthyAggregate checks that a new aggregate's event reaches every receiver that accepts
// it, however many other events and targets fail. The manual has one exception: Retry-After for
// several aggregates in a row may hold the whole target, and that must then be reported. It returns
// the targets that are held in this way, which depends on the order of their responses.
func (sim *simulation) checkHealthyAggregate() (held []*receiver) {
	n := sim.postHealthy()
	for _, r := range sim.targets {
		if b := r.current(); b.cause == "" {
			sim.await(fmt.Sprintf("event %d at %s", n, r.name), testkit.Limit, func() bool {
				_, arrived := r.acceptedEvents()[n]
				isHeld := !arrived && b.lingers && sim.isStalled(r)
				if isHeld {
					sim.t.Logf("event %d waits for a hold of %s", n, r.name)
					held = append(held, r)
				}
				return arrived || isHeld
			})
		}
	}
	return held
}

// isStalled reports whether outlog says that a target's deliveries stand still.
func (sim *simulation) isStalled(r *receiver) bool {
	_, metrics := sim.get("/metrics")
	return strings.Contains(metrics, fmt.Sprintf("outlog_consumer_stalled{consumer=%q} 1\n", r.name))
}

// TestStandstillsAreReported gives each way of failing a target of its own, next to a healthy
// one. Every tool reports each standstill with its cause, and so does an alarm.
// After the repair, a resume and a retry, everything arrives and nothing is reported any more.
func TestStandstillsAreReported(t *testing.T) {
	testkit.OnlyWhole(t) // it waits for 45 s
	t.Parallel()
	sim := newSimulation(t, 0, rand.New(rand.NewPCG(testkit.Seed(t), 0)))
	var stalled []*receiver
	for i, b := range failures {
		r := newReceiver(t, fmt.Sprint("target-", i), "*")
		r.setBehaviour(b)
		if sim.targets = append(sim.targets, r); b.cause != "" {
			stalled = append(stalled, r)
		}
	}
	sim.configure()
	sim.start()
	sim.postHealthy()
	sim.postHealthy()
	for range 5 {
		sim.commit()
	}
	var held []*receiver
	sim.await("an alarm for every stalled target", testkit.Limit, func() bool {
		held = sim.checkHealthyAggregate()
		time.Sleep(time.Second)
		return slices.ContainsFunc(sim.pager.allArrivals(), func(a arrival) bool {
			return !slices.ContainsFunc(stalled, func(r *receiver) bool { return !strings.Contains(a.Summary, r.name) })
		})
	})

	code, ready := sim.get("/readyz")
	require.Equal(t, http.StatusServiceUnavailable, code)
	_, overview := sim.get("/status")
	_, metrics := sim.get("/metrics")
	status, doctor := sim.requireExit(0, "status"), sim.requireExit(1, "doctor")
	require.Regexp(t, `^CRITICAL - `, sim.requireExit(2, "status", "--check"))
	for _, r := range sim.targets {
		if slices.Contains(held, r) {
			require.Regexp(t, r.name+" .*answered 429.*asked outlog to wait", strings.ReplaceAll(doctor, "\n", " "))
			continue
		}
		if !slices.Contains(stalled, r) {
			require.Contains(t, metrics, fmt.Sprintf("outlog_consumer_stalled{consumer=%q} 0\n", r.name))
			continue
		}
		require.Contains(t, metrics, fmt.Sprintf("outlog_consumer_stalled{consumer=%q} 1\n", r.name))
		_, page := sim.get("/status/target/" + r.name)
		for _, text := range []string{ready, overview, page, status, doctor} {
			require.Regexp(t, r.name+" (has )?"+r.current().cause, text)
		}
	}

	told := map[string]bool{}
	for _, a := range sim.pager.allArrivals() {
		require.True(t, a.Alarm, "good news during the outage: %s", a.Text)
		require.False(t, told[a.Summary], "an alarm names no new target: %s", a.Text)
		told[a.Summary] = true
	}

	sim.repairAndDrain()
	sim.await("status --check to be OK", testkit.Limit, func() bool { return sim.command(sim.folder, "status", "--check").Run() == nil })
	sim.service.stop()
	sim.checkArrivals()
}

// TestHealthyLifeIsSilent, although outlog gets a tenth of a processor, and restarts.
func TestHealthyLifeIsSilent(t *testing.T) {
	testkit.OnlyWhole(t) // it takes 50 s
	t.Parallel()
	sim := newSimulation(t, 0, rand.New(rand.NewPCG(testkit.Seed(t), 0)))
	sim.start()
	for _, seconds := range []int{5, 45} {
		for range seconds {
			sim.service.signal(syscall.SIGSTOP)
			time.Sleep(900 * time.Millisecond)
			sim.service.signal(syscall.SIGCONT)
			time.Sleep(100 * time.Millisecond)
			sim.commit()
		}
		sim.service.stop()
		sim.start()
	}
	sim.repairAndDrain()
	sim.service.stop()
	require.Empty(t, sim.pager.allArrivals())
	require.NotContains(t, sim.outlog(sim.folder, "history"), "trouble")
}

// await polls until done reports true, and fails the test after the given time.
func (sim *simulation) await(what string, within time.Duration, done func() bool) {
	sim.t.Helper()
	for end := time.Now().Add(within); !done(); time.Sleep(5 * time.Millisecond) {
		require.True(sim.t, time.Now().Before(end), "waited in vain for %s", what)
	}
}

// get requests a path of the service, and returns the status and the body.
func (sim *simulation) get(path string) (int, string) {
	response, err := http.Get(sim.service.url + path)
	require.NoError(sim.t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(sim.t, err)
	return response.StatusCode, string(body)
}

// requireExit runs a command that must end with the given status, and returns its output.
func (sim *simulation) requireExit(status int, args ...string) string {
	cmd := sim.command(sim.folder, args...)
	out, err := cmd.CombinedOutput()
	require.Equal(sim.t, status, cmd.ProcessState.ExitCode(), "outlog %v: %v: %s", args, err, out)
	return string(out)
}
