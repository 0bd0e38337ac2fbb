package doctor

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/admin/serviceclient"
	"outlog/internal/base/platform"
	"outlog/internal/cli/status"
	"outlog/internal/engine/delivery"
	"outlog/internal/health"
)

// TestDiagnose: each state of a directory has its symptom, a healthy one none.
func TestDiagnose(t *testing.T) {
	late := delivery.Backlog{LagEvents: 3, LagSeconds: 61}
	stopped := func(s *status.Document) { s.Owner, s.Running = nil, nil }
	silent := func(s *status.Document) { s.Running, s.RunningError = nil, "time-out" }
	type want map[string]string
	for name, c := range map[string]struct {
		change func(*status.Document)
		full   time.Duration
		want   want
	}{
		"healthy": {func(*status.Document) {}, 0, want{}},
		"catching up": {func(s *status.Document) {
			s.Relay.Backlog = late
			s.Consumers = []health.Consumer{{Backlog: late, Running: true}}
		}, 0, want{}},
		"a consumer of the past": {func(s *status.Document) { s.Consumers = []health.Consumer{{Backlog: late}, {}} }, 0, want{health.SymptomPruningBlocked: health.Warning}},
		"stopped":                {func(s *status.Document) { stopped(s); s.Relay.Backlog = late }, 0, want{health.SymptomNotRunning: health.Warning}},
		"not serving":            {func(s *status.Document) { s.Owner.Address, s.Running = "", nil }, 0, want{health.SymptomDirectoryLocked: health.Warning}},
		"silent":                 {silent, 0, want{health.SymptomNotResponding: health.Problem}},
		"the node gives a reason": {func(s *status.Document) {
			s.Health = []health.Reason{{Symptom: health.SymptomSlowCallback, Severity: health.Problem, Advice: "wait"}}
		}, 0, want{health.SymptomSlowCallback: health.Problem}},
		"large WAL":       {func(s *status.Document) { s.Bytes.WAL = largeWALBytes + 1 }, 0, want{health.SymptomWALGrows: health.Warning}},
		"room not known":  {func(s *status.Document) { s.Bytes.Free = -1 }, 0, want{}},
		"full in a week":  {func(*status.Document) {}, fullSoonThreshold - 1, want{health.SymptomDiskFilling: health.Problem}},
		"full in a month": {func(*status.Document) {}, fullLaterThreshold - 1, want{health.SymptomDiskFilling: health.Warning}},
		"full some day":   {func(*status.Document) {}, fullLaterThreshold, want{}},
		"set aside":       {func(s *status.Document) { s.Bytes.Quarantine = 1 }, 0, want{health.SymptomStoreQuarantined: health.Warning}},
	} {
		s := status.Document{Dir: "data", Owner: &platform.Owner{PID: 1, Address: "127.0.0.1:1"},
			Running: &serviceclient.Status{Stream: serviceclient.Stream{Name: "S", Up: true}}}
		s.Bytes.Free = 1 << 40
		c.change(&s)
		got := want{}
		for _, f := range diagnose(&s, admin.Forecast{ReliableEstimate: c.full}, "start it") {
			got[f.Symptom] = f.Severity
			require.NotEmpty(t, f.Advice, name)
		}
		require.Equal(t, c.want, got, name)
	}
}

// TestDiagnoseDirectories: a directory that refuses writes needs attention, and the advice fits the cause. One that
// the next power cut empties is a note.
func TestDiagnoseDirectories(t *testing.T) {
	on := func(f platform.FileSystem) Directory { return Directory{Dir: "data", FileSystem: f} }
	require.Empty(t, diagnoseDirectories([]Directory{on(platform.FileSystem{Name: "ext4"})}))
	found := diagnoseDirectories([]Directory{on(platform.FileSystem{Name: "tmpfs", Memory: true}), {Dir: "data/jetstream", WriteError: "read-only file system"},
		{Dir: "archive", WriteError: "no space left on device", isDiskFull: true}})
	require.Equal(t, []health.Reason{
		health.DirectoryInRAM.Reason("directory", "data is on tmpfs", "move the data directory to a disk"),
		health.NotWritable.Reason("directory", "read-only file system", "`ls -ld data/jetstream` shows whose it is, `findmnt -T data/jetstream` how it is mounted"),
		health.DiskFull.Reason("directory", "no space left on device", health.AdviceFull),
	}, found)
}
