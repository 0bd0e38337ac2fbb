package appfile

import (
	"log/slog"
	"path/filepath"
	"strings"

	"github.com/fsnotify/fsnotify"
)

// notices delivers the operating system's notifications of writes to the file, its
// -wal or its -journal.
type notices struct {
	written chan struct{} // capacity 1
	blind   bool          // the system gives no notifications
	watcher *fsnotify.Watcher
	ended   chan struct{}
}

// watch subscribes to notifications. If that fails, the file must be polled more often.
func watch(path string, log *slog.Logger) *notices {
	n := &notices{written: make(chan struct{}, 1), ended: make(chan struct{})}
	w, err := fsnotify.NewWatcher()
	if err == nil {
		if err = w.Add(filepath.Dir(path)); err != nil {
			_ = w.Close()
		}
	}
	if err != nil {
		log.Info("the system gives no notice of changes to the application's file; it is looked at every 20 ms", "error", err)
		n.blind = true
		close(n.ended)
		return n
	}
	n.watcher = w
	go n.run(path)
	return n
}

func (n *notices) run(path string) {
	defer close(n.ended)
	for {
		select {
		case e, ok := <-n.watcher.Events:
			if !ok {
				return
			}
			if !strings.HasPrefix(e.Name, path) {
				continue
			}
		case _, ok := <-n.watcher.Errors: // notifications were lost: check the file
			if !ok {
				return
			}
		}
		select {
		case n.written <- struct{}{}:
		default:
		}
	}
}

func (n *notices) close() {
	if n.watcher != nil {
		_ = n.watcher.Close()
	}
	<-n.ended
}
