package platform

import (
	"os"
	"strconv"
	"sync"
	"time"

	"outlog/internal/base/datadir"
)

// A command signals the database's owner through a request file next to the database.
const (
	requestInterval = time.Second

	// A request file older than maxRequestAge is ignored, because its command was probably killed.
	maxRequestAge = 10 * time.Second
)

func interruptFile(dbPath string) string { return datadir.Waiting.Of(Resolve(dbPath)) }
func releaseFile(dbPath string) string   { return datadir.Release.Of(Resolve(dbPath)) }

// RequestInterrupt asks the owner to interrupt a stuck handler that blocks an operator's write. The
// request is made only if the write takes more than a second. Call done after the write.
func RequestInterrupt(dbPath string) (done func()) { return startRequest(interruptFile(dbPath)) }

// RequestRelease asks the owner to give up the database until done is called. Like
// RequestInterrupt, it makes the request after a second.
func RequestRelease(dbPath string) (done func()) { return startRequest(releaseFile(dbPath)) }

// startRequest writes a request file after each requestInterval. done stops that, and removes the
// file.
func startRequest(path string) (done func()) {
	stop := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		ticker := time.NewTicker(requestInterval)
		defer ticker.Stop()

		hasWritten := false
		for {
			select {
			case <-ticker.C:
				if err := os.WriteFile(path, []byte(strconv.Itoa(os.Getpid())+"\n"), 0o600); err == nil {
					hasWritten = true
				}
			case <-stop:
				if hasWritten {
					_ = os.Remove(path) // If this fails, the request expires after maxRequestAge.
				}
				return
			}
		}
	})

	return func() {
		close(stop)
		wg.Wait()
	}
}

// IsInterruptRequested reports whether an operator's write is waiting for the database.
func IsInterruptRequested(dbPath string) bool { return isRequested(interruptFile(dbPath)) }

// IsReleaseRequested reports whether a command needs to own the database.
func IsReleaseRequested(dbPath string) bool { return isRequested(releaseFile(dbPath)) }

func isRequested(name string) bool {
	info, err := os.Stat(name)
	if err != nil {
		return false
	}
	return time.Since(info.ModTime()).Abs() < maxRequestAge
}
