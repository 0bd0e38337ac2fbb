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

// sharedWatcher receives the operating system's notifications for all files of the process. It is
// shared because Linux allows a user only 128 watchers.
var watcher struct {
	sync.Mutex
	*fsnotify.Watcher // It is nil while there is no subscription.
	ended             chan struct{}
	listeners         map[string]int // The number of unmuted subscriptions for each folder.
}

// subscriptions has its own lock. fsnotify's Add and Remove, which run under sharedWatcher's lock,
// can block until a notification has been received. So receiving must never need that lock.
var subscribers = registry{of: map[string]map[*notices]bool{}}

// subscriptionRegistry finds the subscriptions that a notification may concern.
type registry struct {
	mu sync.Mutex
	of map[string]map[*notices]bool // A subscription is listed under each of its keys.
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

// remove unregisters sub, and reports whether it was the last subscription.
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

// notify passes a notification to the subscriptions that it may concern.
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
	folder  fs.FileInfo   // The watched folder.
	written chan struct{} // It holds at most one pending notification.
	muted   bool          // It changes only under sharedWatcher's lock.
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

// dispatchNotifications passes on the watcher's notifications until the watcher is closed.
func dispatch(w *fsnotify.Watcher, ended chan<- struct{}) {
	defer close(ended)
	for {
		select {
		case event, ok := <-w.Events:
			if !ok {
				return
			}
			subscribers.pass(event)
		case _, ok := <-w.Errors:
			if !ok {
				return
			}
			// Notifications were lost. An event without a name wakes all subscriptions.
			subscribers.pass(fsnotify.Event{})
		}
	}
}

// keys returns the subscription's keys in the registry: one for its file, one for its folder, and
// "" for lost notifications.
func (n *notices) keys() []string {
	return []string{keyOf(n.path), keyOf(filepath.Dir(n.path)), ""}
}

// registryKey returns a key that a database shares with its companion files. It ignores case.
func keyOf(path string) string { return databaseOf(strings.ToLower(path)) }

// trimCompanionSuffix returns the name of the database to which a file such as app.db-wal belongs.
func databaseOf(name string) string {
	for _, suffix := range suffixes[1:] {
		if rest, ok := strings.CutSuffix(name, suffix); ok {
			return databaseOf(rest)
		}
	}
	return name
}

// fileSuffixes are the suffixes of the database file itself, and then of its companion files.
var suffixes = []string{"", "-wal", "-shm", "-journal", ".lock"}

// receive wakes the subscriber if the event concerns its files or its folder, or has no name.
func (n *notices) receive(e fsnotify.Event) {
	// On macOS, a notification may spell the name in another case than the settings do.
	isOwnFile := slices.ContainsFunc(suffixes, func(suffix string) bool {
		return strings.EqualFold(e.Name, n.path+suffix)
	})
	isRelevant := isOwnFile || e.Name == "" || e.Name == filepath.Dir(n.path)
	if !isRelevant {
		return
	}

	select {
	case n.written <- struct{}{}:
	default:
	}
}

// channel returns the channel that signals a write. It returns nil if s is nil or muted.
func (n *notices) channel() <-chan struct{} {
	if n == nil || n.muted {
		return nil
	}
	return n.written
}

// setMuted stops or resumes the notifications. The folder stays watched while another subscription
// needs it.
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

// watchFolder watches a folder for one more subscription, which is counted even after an error.
// The caller holds sharedWatcher's lock.
func listen(folder string) error {
	watcher.listeners[folder]++
	return watcher.Add(folder)
}

// unwatchFolder undoes watchFolder, and stops watching the folder when no subscription needs it.
// The caller holds sharedWatcher's lock.
func unwatch(folder string) {
	watcher.listeners[folder]--
	if watcher.listeners[folder] == 0 {
		delete(watcher.listeners, folder)
		_ = watcher.Remove(folder) // This fails if the folder is gone.
	}
}

// isWatching reports whether s watches path, and its folder has not been replaced. s may be nil.
func (n *notices) current(path string) bool {
	folder, err := identify(filepath.Dir(path))
	if err != nil {
		return false
	}
	return n != nil && n.path == path && os.SameFile(folder, n.folder)
}

// close ends the subscription. The last subscription also closes the watcher. s may be nil.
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
