//go:build !asmacos

package store

import (
	"os"

	"golang.org/x/sys/unix"

	"outlog/internal/base/platform"
)

// written reports that a program writes to the write-ahead log, or removes one of the files.
// The kernel reports it (inotify) once, and must then be asked again: otherwise it would wake
// a busy process for each page.
type written struct {
	path   string        // of the database
	once   chan struct{} // capacity 1
	fd     int
	events *os.File
	ended  chan struct{}
}

func newWritten(path string) *written { return &written{path: path, once: make(chan struct{}, 1)} }

// ask makes once receive the next report, and returns whether there will be one: the kernel
// limits how many files it watches. In a testing/synctest bubble, which cannot wait for the
// kernel, it returns true: there the time until the next look costs nothing.
func (w *written) ask() bool {
	if w.events == nil {
		if platform.InBubble() {
			return true
		}
		fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
		if err != nil {
			return false
		}
		w.fd = fd
		w.events = os.NewFile(uintptr(fd), "inotify")
		w.ended = make(chan struct{})
		go w.read()
	}
	_, err := unix.InotifyAddWatch(w.fd, w.path+"-wal", unix.IN_MODIFY|lost)
	if err == nil { // checkpoints write to the database file, seldom, and so does a program that empties it
		_, err = unix.InotifyAddWatch(w.fd, w.path, unix.IN_MODIFY|lost)
	}
	return err == nil
}

// lost is reported, once, when a file loses its name.
const lost = unix.IN_ATTRIB | unix.IN_MOVE_SELF | unix.IN_ONESHOT

func (w *written) read() {
	defer close(w.ended)
	var events [16 * unix.SizeofInotifyEvent]byte // which have no names
	for {
		if _, err := w.events.Read(events[:]); err != nil {
			return
		}
		select {
		case w.once <- struct{}{}:
		default:
		}
	}
}

func (w *written) close() {
	if w.events != nil {
		_ = w.events.Close()
		<-w.ended
	}
}
