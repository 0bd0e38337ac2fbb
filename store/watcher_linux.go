//go:build !asmacos

package store

import (
	"os"

	"golang.org/x/sys/unix"

	"outlog/internal/base/platform"
)

// fileWatcher uses inotify to report that a program has written to the database or its write-ahead
// log, or has removed one of them. It must be armed again after each report, because a permanent
// watch would wake a busy process for every page.
type fileWatcher struct {
	dbPath      string
	changed     chan struct{} // It holds at most one pending report.
	fd          int
	inotifyFile *os.File
	readerDone  chan struct{}
}

func newFileWatcher(path string) *fileWatcher {
	return &fileWatcher{dbPath: path, changed: make(chan struct{}, 1)}
}

// arm requests a report of the next change on w.changed. It returns false if that is not possible,
// for example because the kernel limits the number of watches.
func (w *fileWatcher) arm() bool {
	if w.inotifyFile == nil {
		// A testing/synctest bubble cannot wait for the kernel. It needs no report either, because
		// waiting for the next poll takes no real time there.
		if platform.InBubble() {
			return true
		}

		fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
		if err != nil {
			return false
		}
		w.fd = fd
		w.inotifyFile = os.NewFile(uintptr(fd), "inotify")
		w.readerDone = make(chan struct{})
		go w.forwardEvents()
	}

	if _, err := unix.InotifyAddWatch(w.fd, w.dbPath+"-wal", watchMask); err != nil {
		return false
	}

	// The database file itself is rarely written: by a WAL checkpoint, or by a program that
	// truncates it.
	_, err := unix.InotifyAddWatch(w.fd, w.dbPath, watchMask)
	return err == nil
}

// watchMask requests a single event when a file is written, unlinked (IN_ATTRIB) or renamed.
const watchMask = unix.IN_MODIFY | unix.IN_ATTRIB | unix.IN_MOVE_SELF | unix.IN_ONESHOT

// forwardEvents turns inotify events into reports on w.changed, until the watcher is closed.
func (w *fileWatcher) forwardEvents() {
	defer close(w.readerDone)

	// The events have a fixed size, because watches on single files report no file names.
	var events [16 * unix.SizeofInotifyEvent]byte
	for {
		if _, err := w.inotifyFile.Read(events[:]); err != nil {
			return
		}
		select {
		case w.changed <- struct{}{}:
		default:
		}
	}
}

func (w *fileWatcher) close() {
	if w.inotifyFile != nil {
		_ = w.inotifyFile.Close()
		<-w.readerDone
	}
}
