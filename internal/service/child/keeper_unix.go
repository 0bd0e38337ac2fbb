//go:build unix

package child

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"syscall"
	"time"
)

const (
	// requestsFile is the descriptor of the pipe from outlog.
	requestsFile = 3
	// copyWait is how long the keeper waits for its own copy of a signal that outlog reports, and copyAge how
	// long before the report that copy may have come.
	copyWait = 100 * time.Millisecond
	copyAge  = time.Second
	// orphanPoll is how often it checks for new orphans after the application's end. No signal reports them.
	orphanPoll = 50 * time.Millisecond
)

// ofTerminal lists the signals that a terminal sends to the whole process group. If the keeper gets one
// too, the application has it already.
var ofTerminal = []os.Signal{syscall.SIGINT, syscall.SIGQUIT, syscall.SIGWINCH}

// keeper sends signals from the goroutine that collects its children. So it never uses the id of a child
// that another process has taken over.
type keeper struct {
	application int // its process id, or 0 once it has ended
	status      int // 1 until then
	grace       time.Duration
	limited     bool
	deadline    <-chan time.Time        // nil until the grace begins
	copies      map[os.Signal]time.Time // when the keeper has last got a signal itself
	stops       map[syscall.Signal]bool // the stop signals that outlog has reported
	asked       map[int]bool            // the processes that were asked to stop
}

// Keep is the main function of a keeper. It returns the application's status.
func Keep(args []string) int {
	flags := flag.NewFlagSet(KeeperArg, flag.ContinueOnError)
	grace := flags.Duration("grace", 0, "time until the processes are killed")
	limited := flags.Bool("limited", false, "begin the grace with a stop signal")
	nohup := flags.Bool("nohup", false, "ignore SIGHUP")
	if err := flags.Parse(args); err != nil || flags.NArg() == 0 {
		return 2
	}
	ended := catch(syscall.SIGCHLD)
	copies := catch(ofTerminal...)
	catch(append(Passed, syscall.SIGHUP, syscall.SIGPIPE)...) // the application would inherit ignored ones
	if *nohup {
		signal.Ignore(syscall.SIGHUP)
	}
	syscall.CloseOnExec(requestsFile)
	runtime.LockOSThread() // Linux ties the application to the thread that starts it
	cmd := attached(flags.Arg(0), flags.Args()[1:]...)
	adopt(cmd)
	if err := cmd.Start(); err != nil {
		failure := &StartError{err}
		fmt.Fprintln(os.Stderr, "outlog:", failure)
		return failure.Status()
	}
	k := keeper{application: cmd.Process.Pid, grace: *grace, limited: *limited, status: 1,
		copies: map[os.Signal]time.Time{}, stops: map[syscall.Signal]bool{}, asked: map[int]bool{}}
	k.watch(ended, copies)
	return k.status
}

func catch(signals ...os.Signal) <-chan os.Signal {
	caught := make(chan os.Signal, 8)
	signal.Notify(caught, signals...)
	return caught
}

// readRequests passes on the signals that outlog asks for, and SIGKILL once outlog is gone.
func readRequests(requests chan<- syscall.Signal) {
	pipe := os.NewFile(requestsFile, "requests")
	for {
		var request [1]byte
		if _, err := pipe.Read(request[:]); err != nil {
			requests <- syscall.SIGKILL
			return
		}
		requests <- syscall.Signal(request[0])
	}
}

// watch returns when no child is left that the keeper could end.
func (k *keeper) watch(ended, copies <-chan os.Signal) {
	requests, due := make(chan syscall.Signal), make(chan syscall.Signal)
	go readRequests(requests)
	var poll <-chan time.Time
	for k.collect() {
		if k.application == 0 && poll == nil {
			poll = time.Tick(orphanPoll)
		}
		select {
		case <-ended:
		case s := <-copies:
			k.copies[s] = time.Now()
		case s := <-requests:
			if s == syscall.SIGKILL {
				k.killAll()
				return
			}
			k.note(s)
			if slices.Contains(ofTerminal, os.Signal(s)) {
				time.AfterFunc(copyWait, func() { due <- s })
			} else {
				k.pass(s)
			}
		case s := <-due:
			for len(copies) > 0 {
				k.copies[<-copies] = time.Now()
			}
			k.pass(s)
		case <-poll:
			k.stopOrphans()
		case <-k.deadline:
			k.killAll()
			return
		}
	}
}

// note records a signal that outlog reports.
func (k *keeper) note(s syscall.Signal) {
	if !IsStop(s) {
		return
	}
	k.stops[s] = true
	if k.limited {
		k.beginGrace()
	}
}

func (k *keeper) beginGrace() {
	if k.deadline == nil {
		k.deadline = time.After(k.grace)
	}
}

// pass sends a signal to the application, or to the processes that its shells would keep it from.
func (k *keeper) pass(s syscall.Signal) {
	if k.application == 0 {
		return
	}
	for _, pid := range recipients(k.application, s) {
		if IsStop(s) && !ignores(pid, s) {
			k.asked[pid] = true
		}
		if k.hasHad(pid, s, copyAge) {
			continue
		}
		if err := syscall.Kill(pid, s); errors.Is(err, syscall.EPERM) {
			fmt.Fprintf(os.Stderr, "outlog: cannot pass a signal on to process %d, which runs as another user; that needs the capability KILL\n", pid)
		}
	}
}

// hasHad reports whether the terminal has sent a signal to a process recently.
func (k *keeper) hasHad(pid int, s syscall.Signal, within time.Duration) bool {
	group, _ := syscall.Getpgid(pid)
	return time.Since(k.copies[s]) < within && group == syscall.Getpgrp()
}

// stopOrphans asks each process that the application has left behind to stop, once. If the application has
// died of a stop signal, it was probably a shell or npm. Those that heed the request then have no time limit.
func (k *keeper) stopOrphans() {
	diedOf := syscall.Signal(k.status - 128)
	wasWrapper := k.stops[diedOf] || (IsStop(diedOf) && !k.copies[diedOf].IsZero())
	finishing := false
	for _, pid := range childrenOf(os.Getpid()) {
		interrupted := k.hasHad(pid, syscall.SIGINT, k.grace) && !ignores(pid, syscall.SIGINT)
		if !k.asked[pid] && !interrupted {
			_ = syscall.Kill(pid, syscall.SIGTERM) // a process of another user cannot be stopped
		}
		k.asked[pid] = true
		finishing = finishing || !ignores(pid, syscall.SIGTERM)
	}
	if !wasWrapper || !finishing {
		k.beginGrace()
	}
}

// killAll kills one generation after the other, as each becomes the keeper's own.
func (k *keeper) killAll() {
	for killed := true; killed && k.collect(); time.Sleep(time.Millisecond) {
		killed = false
		for _, pid := range append(childrenOf(os.Getpid()), k.application) {
			if pid != 0 && syscall.Kill(pid, syscall.SIGKILL) == nil {
				killed = true
			}
		}
	}
}

// collect reaps the children that have ended, and reports whether others remain.
func (k *keeper) collect() bool {
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, syscall.WNOHANG, nil)
		if pid <= 0 {
			return !errors.Is(err, syscall.ECHILD)
		}
		delete(k.asked, pid)
		if pid == k.application {
			k.application = 0
			k.status = statusOf(status)
		}
	}
}
