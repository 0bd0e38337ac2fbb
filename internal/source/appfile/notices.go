package appfile

import (
	"io/fs"
	"maps"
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
	subscribers       map[string][]*notices // by keyOf the file
	listeners         map[string]int        // by folder: its subscribers that are not muted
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
		watcher.subscribers = map[string][]*notices{}
		watcher.listeners = map[string]int{}
		watcher.ended = make(chan struct{})
		go dispatch(watcher.Watcher, watcher.ended)
	}
	watcher.subscribers[keyOf(path)] = append(watcher.subscribers[keyOf(path)], n)
	err = listen(filepath.Dir(path))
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
		pass(e)
		watcher.Unlock()
	}
}

// pass gives a notification to the subscribers of its file, or to all if it is not about a file. The caller holds the lock.
func pass(e fsnotify.Event) {
	concerned := watcher.subscribers[keyOf(e.Name)]
	if e.Name == "" || watcher.listeners[e.Name] > 0 {
		concerned = slices.Concat(slices.Collect(maps.Values(watcher.subscribers))...)
	}
	for _, n := range concerned {
		n.receive(e)
	}
}

// keyOf returns the same text for all files of a database, in any case.
func keyOf(path string) string { return databaseOf(strings.ToLower(path)) }

// databaseOf returns a name without the suffixes of a database's other files.
func databaseOf(name string) string {
	for _, suffix := range suffixes[1:] {
		if rest, ok := strings.CutSuffix(name, suffix); ok {
			return databaseOf(rest)
		}
	}
	return name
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
	return listen(filepath.Dir(n.path))
}

// listen watches a folder for one more subscriber, which counts even after an error. The caller holds the lock.
func listen(folder string) error {
	watcher.listeners[folder]++
	return watcher.Add(folder)
}

// unwatch undoes listen, and stops watching a folder with its last subscriber. The caller holds the lock.
func unwatch(folder string) {
	watcher.listeners[folder]--
	if watcher.listeners[folder] == 0 {
		delete(watcher.listeners, folder)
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
	key := keyOf(n.path)
	watcher.subscribers[key] = slices.DeleteFunc(watcher.subscribers[key], func(other *notices) bool { return other == n })
	if len(watcher.subscribers[key]) == 0 {
		delete(watcher.subscribers, key)
	}
	last := len(watcher.subscribers) == 0
	if last {
		watcher.Watcher = nil
	} else if !n.muted {
		unwatch(filepath.Dir(n.path))
	}
	watcher.Unlock()
	if last {
		_ = w.Close()
		<-ended
	}
}
