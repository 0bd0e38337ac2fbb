package appfile

import (
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/fsnotify/fsnotify"

	"outlog/internal/base/platform"
)

// sharedWatcher receives the operating system's notifications for all files of the process. It is
// shared because Linux allows a user only 128 watchers.
var sharedWatcher struct {
	sync.Mutex
	*fsnotify.Watcher // nil while there is no subscription
	dispatchDone      chan struct{}
	listeners         map[string]int // The number of unmuted subscriptions for each folder.
}

// subscriptions has its own lock. fsnotify's Add and Remove, which run under sharedWatcher's lock,
// can block until a notification has been received. So receiving must never need that lock.
var subscriptions = subscriptionRegistry{byKey: map[string]map[*subscription]bool{}}

// subscriptionRegistry finds the subscriptions that a notification may concern.
type subscriptionRegistry struct {
	mu    sync.Mutex
	byKey map[string]map[*subscription]bool // A subscription is listed under each of its keys.
}

func (r *subscriptionRegistry) add(sub *subscription) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, key := range sub.keys() {
		if r.byKey[key] == nil {
			r.byKey[key] = map[*subscription]bool{}
		}
		r.byKey[key][sub] = true
	}
}

// remove unregisters sub, and reports whether it was the last subscription.
func (r *subscriptionRegistry) remove(sub *subscription) (wasLast bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, key := range sub.keys() {
		delete(r.byKey[key], sub)
		if len(r.byKey[key]) == 0 {
			delete(r.byKey, key)
		}
	}
	return len(r.byKey) == 0
}

// notify passes a notification to the subscriptions that it may concern.
func (r *subscriptionRegistry) notify(event fsnotify.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for sub := range r.byKey[registryKey(event.Name)] {
		sub.receive(event)
	}
}

// subscription delivers the notifications of writes to a file, its -wal or its -journal.
type subscription struct {
	path    string
	folder  fs.FileInfo   // The watched folder.
	writes  chan struct{} // It holds at most one pending notification.
	isMuted bool          // It changes only under sharedWatcher's lock.

	// mayHaveEnded is set when the folder is moved or removed, which ends its watch even if it returns.
	mayHaveEnded atomic.Bool
}

// newSubscription subscribes to the operating system's notifications of writes to a file. All
// subscriptions share one watcher, which the first one starts.
func newSubscription(path string) (*subscription, error) {
	folder, err := statIdentity(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	sub := &subscription{path: path, folder: folder, writes: make(chan struct{}, 1)}

	sharedWatcher.Lock()
	if sharedWatcher.Watcher == nil {
		if sharedWatcher.Watcher, err = fsnotify.NewWatcher(); err != nil {
			sharedWatcher.Unlock()
			return nil, err
		}
		sharedWatcher.listeners = map[string]int{}
		sharedWatcher.dispatchDone = make(chan struct{})
		go dispatchNotifications(sharedWatcher.Watcher, sharedWatcher.dispatchDone)
	}
	subscriptions.add(sub)
	err = watchFolder(filepath.Dir(path))
	sharedWatcher.Unlock()

	if err != nil {
		sub.close()
		return nil, err
	}
	return sub, nil
}

// dispatchNotifications passes on the watcher's notifications until the watcher is closed.
func dispatchNotifications(watcher *fsnotify.Watcher, done chan<- struct{}) {
	defer close(done)
	for {
		select {
		case event, ok := <-watcher.Events:
			if !ok {
				return
			}
			subscriptions.notify(event)
		case _, ok := <-watcher.Errors:
			if !ok {
				return
			}
			// Notifications were lost. An event without a name wakes all subscriptions.
			subscriptions.notify(fsnotify.Event{})
		}
	}
}

// keys returns the subscription's keys in the registry: one for its file, one for its folder, and
// "" for lost notifications.
func (s *subscription) keys() []string {
	return []string{registryKey(s.path), registryKey(filepath.Dir(s.path)), ""}
}

// registryKey returns a key that a database shares with its companion files. It ignores case.
func registryKey(path string) string { return trimCompanionSuffix(strings.ToLower(path)) }

// trimCompanionSuffix returns the name of the database to which a file such as app.db-wal belongs.
func trimCompanionSuffix(name string) string {
	for _, suffix := range fileSuffixes[1:] {
		if rest, ok := strings.CutSuffix(name, suffix); ok {
			return trimCompanionSuffix(rest)
		}
	}
	return name
}

// fileSuffixes are the suffixes of the database file itself, and then of its companion files.
var fileSuffixes = []string{"", "-wal", "-shm", "-journal", ".lock"}

// receive wakes the subscriber if the event concerns its files or its folder. An event without a
// name means that notifications were lost, so it wakes the subscriber too.
func (s *subscription) receive(event fsnotify.Event) {
	// On macOS, a notification may spell the name in another case than the settings do.
	isOwnFile := slices.ContainsFunc(fileSuffixes, func(suffix string) bool {
		return strings.EqualFold(event.Name, s.path+suffix)
	})
	isRelevant := isOwnFile || event.Name == "" || event.Name == filepath.Dir(s.path)
	if !isRelevant {
		return
	}

	hasFolderLeft := event.Name == filepath.Dir(s.path) && event.Has(fsnotify.Rename|fsnotify.Remove)
	if hasFolderLeft || event.Name == "" {
		s.mayHaveEnded.Store(true)
	}

	select {
	case s.writes <- struct{}{}:
	default:
	}
}

// channel returns the channel that signals a write. It returns nil if s is nil or muted.
func (s *subscription) channel() <-chan struct{} {
	if s == nil || s.isMuted {
		return nil
	}
	return s.writes
}

// setMuted stops or resumes the notifications. The folder stays watched while another subscription
// needs it.
func (s *subscription) setMuted(isMuted bool) error {
	sharedWatcher.Lock()
	defer sharedWatcher.Unlock()

	s.isMuted = isMuted
	if isMuted {
		unwatchFolder(filepath.Dir(s.path))
		return nil
	}
	return watchFolder(filepath.Dir(s.path))
}

// watchFolder watches a folder for one more subscription, which is counted even after an error.
// The caller holds sharedWatcher's lock.
func watchFolder(folder string) error {
	sharedWatcher.listeners[folder]++
	return sharedWatcher.Add(folder)
}

// unwatchFolder undoes watchFolder, and stops watching the folder when no subscription needs it.
// The caller holds sharedWatcher's lock.
func unwatchFolder(folder string) {
	sharedWatcher.listeners[folder]--
	if sharedWatcher.listeners[folder] == 0 {
		delete(sharedWatcher.listeners, folder)
		stopWatching([]string{folder}, func() {
			_ = sharedWatcher.Remove(folder) // This fails if the folder is gone.
		})
	}
}

// watcherOpensFiles is true where the watcher uses kqueue, which has a descriptor of each file in a watched folder.
const watcherOpensFiles = !platform.Linux && runtime.GOOS != "windows"

// stopWatching calls stop, unless closing the watcher's descriptors would release the locks of a connection to a file
// in one of the folders. Those folders then stay watched until a later call. It reports whether it has called stop.
func stopWatching(folders []string, stop func()) bool {
	if !watcherOpensFiles {
		stop()
		return true
	}
	return platform.WhileUnused(func(database string) bool { return slices.Contains(folders, filepath.Dir(database)) }, stop)
}

// isWatching reports whether s watches path, and its folder has not been moved or replaced. s may
// be nil.
func (s *subscription) isWatching(path string) bool {
	folder, err := statIdentity(filepath.Dir(path))
	if err != nil {
		return false
	}
	return s != nil && s.path == path && os.SameFile(folder, s.folder) && !s.mayHaveEnded.Load()
}

// close ends the subscription. The last subscription also closes the watcher. s may be nil.
func (s *subscription) close() {
	if s == nil {
		return
	}

	sharedWatcher.Lock()
	defer sharedWatcher.Unlock()

	wasLast := subscriptions.remove(s)
	if wasLast && stopWatching(sharedWatcher.WatchList(), closeWatcher) {
		return
	}
	if !s.isMuted {
		unwatchFolder(filepath.Dir(s.path))
	}
}

// closeWatcher ends the shared watcher. The caller holds its lock.
func closeWatcher() {
	_ = sharedWatcher.Close()
	<-sharedWatcher.dispatchDone
	sharedWatcher.Watcher = nil
}
