package appfile

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/fsnotify/fsnotify"
)

// watcher receives the operating system's notifications for all files of the process. There is
// one, because a user may have only 128 on Linux.
var watcher struct {
	sync.Mutex
	*fsnotify.Watcher // nil while there is no subscriber
	ended             chan struct{}
	subscribers       []*notices
}

// notices delivers the notifications of writes to a file, its -wal or its -journal.
type notices struct {
	path    string
	folder  fs.FileInfo   // that is watched
	written chan struct{} // capacity 1
	muted   bool          // written under the watcher's lock
}

// watch subscribes to the notifications for a file.
func watch(path string) (*notices, error) {
	folder, err := os.Stat(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	n := &notices{path: path, folder: folder, written: make(chan struct{}, 1)}
	watcher.Lock()
	if watcher.Watcher == nil {
		if watcher.Watcher, err = fsnotify.NewWatcher(); err != nil {
			watcher.Unlock()
			return nil, err
		}
		watcher.ended = make(chan struct{})
		go dispatch(watcher.Watcher, watcher.ended)
	}
	watcher.subscribers = append(watcher.subscribers, n)
	err = watcher.Add(filepath.Dir(path))
	watcher.Unlock()
	if err != nil {
		n.close()
		return nil, err
	}
	return n, nil
}

// dispatch passes each notification to the subscribers that it concerns.
func dispatch(w *fsnotify.Watcher, ended chan<- struct{}) {
	defer close(ended)
	for {
		var e fsnotify.Event
		var ok bool
		select {
		case e, ok = <-w.Events:
		case _, ok = <-w.Errors: // notifications were lost, so all subscribers check their files
		}
		if !ok {
			return
		}
		watcher.Lock()
		for _, n := range watcher.subscribers {
			n.receive(e)
		}
		watcher.Unlock()
	}
}

// suffixes end the names of a database's files.
var suffixes = []string{"", "-wal", "-shm", "-journal", ".lock"}

func (n *notices) receive(e fsnotify.Event) {
	// Case is ignored, because on macOS a notification may spell the name differently than the settings.
	names := func(suffix string) bool { return strings.EqualFold(e.Name, n.path+suffix) }
	if e.Name != "" && !slices.ContainsFunc(suffixes, names) && e.Name != filepath.Dir(n.path) {
		return
	}
	select {
	case n.written <- struct{}{}:
	default:
	}
}

// channel receives after a write. n may be nil.
func (n *notices) channel() <-chan struct{} {
	if n == nil || n.muted {
		return nil
	}
	return n.written
}

// mute stops or resumes the notifications. They continue while another subscriber needs the folder's.
func (n *notices) mute(on bool) error {
	watcher.Lock()
	defer watcher.Unlock()
	n.muted = on
	if on {
		unwatch(filepath.Dir(n.path))
		return nil
	}
	return watcher.Add(filepath.Dir(n.path))
}

// unwatch stops watching a folder, unless a subscriber listens to it. The caller holds the lock.
func unwatch(folder string) {
	if !slices.ContainsFunc(watcher.subscribers, func(n *notices) bool { return !n.muted && filepath.Dir(n.path) == folder }) {
		_ = watcher.Remove(folder) // fails if the folder is gone
	}
}

// current reports whether the watched folder is still the one that holds path.
func (n *notices) current(path string) bool {
	folder, err := os.Stat(filepath.Dir(path))
	return n != nil && n.path == path && err == nil && os.SameFile(folder, n.folder)
}

// close ends the subscription, and the watcher with its last one. n may be nil.
func (n *notices) close() {
	if n == nil {
		return
	}
	watcher.Lock()
	w, ended := watcher.Watcher, watcher.ended
	watcher.subscribers = slices.DeleteFunc(watcher.subscribers, func(other *notices) bool { return other == n })
	last := len(watcher.subscribers) == 0
	if last {
		watcher.Watcher = nil
	} else {
		unwatch(filepath.Dir(n.path))
	}
	watcher.Unlock()
	if last {
		_ = w.Close()
		<-ended
	}
}
