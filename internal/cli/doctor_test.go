package cli

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/admin/console"
	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/upkeep/delivery"
	"outlog/internal/upkeep/health"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// TestDiagnose: each state of a directory has its symptom, a healthy one none.
func TestDiagnose(t *testing.T) {
	late := delivery.Backlog{LagEvents: 3, LagSeconds: 61}
	event := &delivery.Failed{AggregateType: "order", AggregateID: "1"}
	dead, retried := delivery.Backlog{Dead: 1, Oldest: event}, delivery.Backlog{Parked: 1, Oldest: event, Retried: event}
	untried := health.ConsumerFacts{Live: &consumer.Status{}, Waits: health.Waits{Untried: time.Now().Add(-time.Minute)}}
	stopped := func(s *statusDocument) { s.Owner, s.Running = nil, nil }
	silent := func(s *statusDocument) { s.Running, s.RunningError = nil, "time-out" }
	type want map[string]string
	for name, c := range map[string]struct {
		change func(*statusDocument)
		full   time.Duration
		want   want
	}{
		"healthy": {func(*statusDocument) {}, 0, want{}},
		"catching up": {func(s *statusDocument) {
			s.Relay.Backlog = late
			s.Consumers = []health.Consumer{{Backlog: late, Running: true}}
		}, 0, want{}},
		"a consumer of the past": {func(s *statusDocument) { s.Consumers = []health.Consumer{{Backlog: late}, {}} }, 0, want{health.Pruning: health.Warning}},
		"stopped":                {func(s *statusDocument) { stopped(s); s.Relay.Backlog = late }, 0, want{health.Stopped: health.Warning}},
		"stopped, one dead":      {func(s *statusDocument) { stopped(s); s.Relay.Backlog = dead }, 0, want{health.Stopped: health.Warning, health.Dead: health.Problem}},
		"stopped, one retried":   {func(s *statusDocument) { stopped(s); s.Consumers = []health.Consumer{{Backlog: retried}} }, 0, want{health.Stopped: health.Warning, health.Retried: health.Warning}},
		"stopped, one paused":    {func(s *statusDocument) { stopped(s); s.Consumers = []health.Consumer{{Paused: true}} }, 0, want{health.Stopped: health.Warning, health.Still: health.Warning}},
		"not serving":            {func(s *statusDocument) { s.Owner.Address, s.Running = "", nil }, 0, want{health.Locked: health.Warning}},
		"silent":                 {silent, 0, want{health.Silent: health.Problem}},
		"silent, relay late":     {func(s *statusDocument) { silent(s); s.Relay.Backlog = late }, 0, want{health.Silent: health.Problem, health.Unstreamed: health.Problem}},
		"silent, consumer late":  {func(s *statusDocument) { silent(s); s.stored = []health.ConsumerFacts{untried} }, 0, want{health.Silent: health.Problem, health.Still: health.Problem}},
		"the node gives a reason": {func(s *statusDocument) {
			s.Running.Health = []health.Reason{{Symptom: health.Holding, Severity: health.Problem, Advice: "wait"}}
		}, 0, want{health.Holding: health.Problem}},
		"an older node gives one": {func(s *statusDocument) { s.Running.Health, s.Running.HeldUp = nil, []string{"broker: disk full"} }, 0, want{health.Unstreamed: health.Problem}},
		"large WAL":               {func(s *statusDocument) { s.Bytes.WAL = largeWAL + 1 }, 0, want{health.WAL: health.Warning}},
		"room not known":          {func(s *statusDocument) { s.Bytes.Free = -1 }, 0, want{}},
		"full in a week":          {func(*statusDocument) {}, fullSoon - 1, want{health.Filling: health.Problem}},
		"full in a month":         {func(*statusDocument) {}, fullLater - 1, want{health.Filling: health.Warning}},
		"full some day":           {func(*statusDocument) {}, fullLater, want{}},
		"set aside":               {func(s *statusDocument) { s.Bytes.Quarantine = 1 }, 0, want{health.Quarantine: health.Warning}},
	} {
		s := statusDocument{Dir: "data", Owner: &platform.Owner{PID: 1, Address: "127.0.0.1:1"},
			Running: &console.Status{Stream: console.Stream{Name: "S", Up: true}}}
		s.Bytes.Free = 1 << 40
		c.change(&s)
		got := want{}
		for _, f := range diagnose(s, admin.Forecast{Full: c.full}, "") {
			got[f.Symptom] = f.Severity
			require.NotEmpty(t, f.Advice, name)
		}
		require.Equal(t, c.want, got, name)
	}
}

// failed returns the reasons for one stored consumer.
func failed(name string, b delivery.Backlog) []health.Reason {
	return (&statusDocument{Status: admin.Status{Cursors: health.Cursors{Consumers: []health.Consumer{{Name: name, Backlog: b}}}}}).reasons()
}

// TestUntakenTypeIsNamed: a type that no consumer has a route for, as after a typo. With
// a route that takes it there is no finding.
func TestUntakenTypeIsNamed(t *testing.T) {
	for _, types := range [][]string{{"OrderPlaced"}, {"OrderPlaced", "Order*"}} {
		dir := t.TempDir()
		n, err := node.Open(t.Context(), node.Options{Dir: dir, NoBroker: true})
		require.NoError(t, err)
		require.NoError(t, n.Handle(consumer.Options{Name: "mail", Start: consumer.Beginning, Routes: []consumer.Route{
			consumer.DoAny(types, func(context.Context, consumer.Event[[]byte]) error { return nil })}}))
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- n.Run(ctx) }()
		require.NoError(t, n.Update(ctx, func(tx *store.Tx) error {
			_, err := n.Append(ctx, tx, outbox.Event{AggregateType: "order", AggregateID: "1", Type: "OrderPlcaed", Data: 1})
			return err
		}))
		require.NoError(t, n.WaitApplied(testkit.Limited(t), "mail", 1))
		stop()
		require.NoError(t, errors.Join(testkit.Receive(t, ended), n.Close()))
		out := call(t, t.Context(), "doctor --dir "+dir).stdout
		require.Equal(t, len(types) == 1, strings.Contains(out, "no consumer has a route for OrderPlcaed"), out)
	}
}

// TestWorkIsNoFailure: effects under way, and events that wait for their time, are
// parked and need no person.
func TestWorkIsNoFailure(t *testing.T) {
	require.Empty(t, failed("mail", delivery.Backlog{Parked: 27, Later: 20}))
	require.NotEmpty(t, failed("mail", delivery.Backlog{Dead: 1, Oldest: &delivery.Failed{}}))
}

// TestDiagnosePlaces: a directory that refuses writes is a problem, one that the
// next power cut takes a warning.
func TestDiagnosePlaces(t *testing.T) {
	on := func(f platform.FileSystem) place { return place{Dir: "data", FileSystem: f} }
	require.Empty(t, diagnosePlaces([]place{on(platform.FileSystem{Name: "ext4"})}))
	found := diagnosePlaces([]place{on(platform.FileSystem{Name: "tmpfs", Memory: true}), {Dir: "data/jetstream", Refused: "read-only file system"}})
	require.Equal(t, []health.Reason{
		{Component: "directory", Symptom: health.Memory, Severity: health.Warning, Detail: "data is on tmpfs", Advice: "move the data directory to a disk"},
		{Component: "directory", Symptom: health.ReadOnly, Severity: health.Problem, Detail: "read-only file system", Advice: "`ls -ld data/jetstream` shows whose it is, `findmnt -T data/jetstream` how it is mounted"},
	}, found)
}

// TestDoctorTriesToWrite in the data directory and in the stream's, and leaves
// nothing there.
func TestDoctorTriesToWrite(t *testing.T) {
	atWork(t, func(dir string) { settle(t, dir) })
	require.NoError(t, os.Mkdir("data/jetstream", 0o700))
	finds(t, "doctor --dir data", health.Dead)
	require.NotContains(t, call(t, t.Context(), "doctor --dir data").stdout, health.ReadOnly)
	require.NoError(t, os.Remove("data/jetstream"))
	require.NoError(t, os.WriteFile("data/jetstream", nil, 0o600))
	finds(t, "doctor --dir data", health.ReadOnly)
	require.NotContains(t, call(t, t.Context(), "doctor --dir data --nats-url nats://127.0.0.1:1").stdout, health.ReadOnly, "the stream is elsewhere")
}
