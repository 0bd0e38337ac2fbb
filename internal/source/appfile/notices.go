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
	listeners         map[string]int // by folder: its subscribers that are not muted
}

// subscribers has a lock of its own, because fsnotify's Add and Remove can wait until a notification
// has been taken. Taking one must therefore never wait for the watcher's lock.
var subscribers = registry{of: map[string]map[*notices]bool{}}

// registry finds the subscribers that a notification may concern.
type registry struct {
	mu sync.Mutex
	of map[string]map[*notices]bool // by each of their keys
}

func (r *registry) add(n *notices) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, key := range n.keys() {
		if r.of[key] == nil {
			r.of[key] = map[*notices]bool{}
		}
		r.of[key][n] = true
	}
}

// remove reports whether n was the last subscriber.
func (r *registry) remove(n *notices) (last bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, key := range n.keys() {
		delete(r.of[key], n)
		if len(r.of[key]) == 0 {
			delete(r.of, key)
		}
	}
	return len(r.of) == 0
}

func (r *registry) pass(e fsnotify.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for n := range r.of[keyOf(e.Name)] {
		n.receive(e)
	}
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
	folder, err := identify(filepath.Dir(path))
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
		watcher.listeners = map[string]int{}
		watcher.ended = make(chan struct{})
		go dispatch(watcher.Watcher, watcher.ended)
	}
	subscribers.add(n)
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
		subscribers.pass(e)
	}
}

// keys returns those of the notifications about n's file, about its folder, and about lost notifications.
func (n *notices) keys() []string { return []string{keyOf(n.path), keyOf(filepath.Dir(n.path)), ""} }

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
	folder, err := identify(filepath.Dir(path))
	return n != nil && n.path == path && err == nil && os.SameFile(folder, n.folder)
}

// close ends the subscription, and the watcher with its last one. n may be nil.
func (n *notices) close() {
	if n == nil {
		return
	}
	watcher.Lock()
	w, ended := watcher.Watcher, watcher.ended
	last := subscribers.remove(n)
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
