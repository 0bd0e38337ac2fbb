package platform

import (
	"os"
	"strconv"
	"sync"
	"time"
)

const (
	requestInterval = time.Second
	// maxRequestAge is the age at which the file counts as left by a command that was killed.
	maxRequestAge = 10 * time.Second
)

func interruptFile(dbPath string) string { return Resolve(dbPath) + ".waiting" }
func releaseFile(dbPath string) string   { return Resolve(dbPath) + ".release" }

// AskOwner asks the owner to interrupt a handler that does not return, for a person's change
// that waits for the database. It asks only if the change takes longer than a second,
// by a file beside the database. The caller must call done after the change.
func AskOwner(dbPath string) (done func()) { return startRequest(interruptFile(dbPath)) }

// AskToRelease asks the owner in the same way to give the database up until done is called.
func AskToRelease(dbPath string) (done func()) { return startRequest(releaseFile(dbPath)) }

func startRequest(name string) (done func()) {
	stop := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		tick := time.NewTicker(requestInterval)
		defer tick.Stop()
		for asked := false; ; {
			select {
			case <-tick.C:
				asked = os.WriteFile(name, []byte(strconv.Itoa(os.Getpid())+"\n"), 0o600) == nil || asked
			case <-stop:
				if asked {
					_ = os.Remove(name) // or it is ignored after askAge
				}
				return
			}
		}
	})
	return func() { close(stop); wg.Wait() }
}

// OwnerAsked reports whether a person's change waits for the database.
func OwnerAsked(dbPath string) bool { return isRequested(interruptFile(dbPath)) }

// ReleaseAsked reports whether a command needs the ownership of the database.
func ReleaseAsked(dbPath string) bool { return isRequested(releaseFile(dbPath)) }

func isRequested(name string) bool {
	info, err := os.Stat(name)
	return err == nil && time.Since(info.ModTime()).Abs() < maxRequestAge
}
