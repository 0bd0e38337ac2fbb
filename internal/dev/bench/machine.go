package bench

import (
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/broker"
)

// Machine describes the system on which the figures were measured.
type Machine struct {
	OS         string  `json:"os"`
	Processors int     `json:"processors"` // GOMAXPROCS
	Go         string  `json:"go"`
	SQLite     string  `json:"sqlite"`
	NATS       string  `json:"nats_server"`
	SyncMS     float64 `json:"sync_ms"` // see medianSyncTime
}

func describeMachine(dir string) (Machine, error) {
	m := Machine{
		OS:         runtime.GOOS + "/" + runtime.GOARCH,
		Processors: runtime.GOMAXPROCS(0),
		Go:         runtime.Version(),
		SQLite:     sqlite3.SQLITE_VERSION,
		NATS:       broker.ServerVersion,
	}

	syncTime, err := medianSyncTime(filepath.Join(dir, "sync"))
	m.SyncMS = milliseconds(syncTime)
	return m, err
}

// medianSyncTime measures how long it takes to append 4 KiB to a file and sync it.
func medianSyncTime(path string) (time.Duration, error) {
	f, err := os.Create(path)
	if err != nil {
		return 0, err
	}
	defer os.Remove(path)
	defer f.Close()

	durations := make([]time.Duration, 101)
	for i := range durations {
		start := time.Now()
		if _, err := f.Write(make([]byte, 4096)); err != nil {
			return 0, err
		}
		if err := f.Sync(); err != nil {
			return 0, err
		}
		durations[i] = time.Since(start)
	}

	slices.Sort(durations)
	return durations[len(durations)/2], nil
}
