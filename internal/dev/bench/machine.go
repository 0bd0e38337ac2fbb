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

func machine(dir string) (Machine, error) {
	m := Machine{
		OS:         runtime.GOOS + "/" + runtime.GOARCH,
		Processors: runtime.GOMAXPROCS(0),
		Go:         runtime.Version(),
		SQLite:     sqlite3.SQLITE_VERSION,
		NATS:       broker.ServerVersion,
	}

	took, err := syncTime(filepath.Join(dir, "sync"))
	m.SyncMS = ms(took)
	return m, err
}

// medianSyncTime measures how long it takes to append 4 KiB to a file and sync it.
func syncTime(path string) (time.Duration, error) {
	f, err := os.Create(path)
	if err != nil {
		return 0, err
	}
	defer os.Remove(path)
	defer f.Close()

	took := make([]time.Duration, 101)
	for i := range took {
		begin := time.Now()
		if _, err := f.Write(make([]byte, 4096)); err != nil {
			return 0, err
		}
		if err := f.Sync(); err != nil {
			return 0, err
		}
		took[i] = time.Since(begin)
	}

	slices.Sort(took)
	return took[len(took)/2], nil
}
