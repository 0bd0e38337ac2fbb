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
	// requestsFD is the descriptor of the pipe on which outlog asks the keeper to forward signals.
	requestsFile = 3

	// A forwarded signal counts as coming from the terminal if the keeper receives it directly too. The
	// keeper waits directSignalWait for that, and then looks back by directSignalMaxAge.
	copyWait = 100 * time.Millisecond
	copyAge  = time.Second

	// orphanPollInterval is how often the keeper checks for new orphans after the application has
	// exited. No signal announces them.
	orphanPoll = 50 * time.Millisecond
)

// terminalSignals lists the signals that a terminal sends to the whole process group. If the keeper
// receives such a signal directly, so has the application, and forwarding would duplicate it.
var ofTerminal = []os.Signal{syscall.SIGINT, syscall.SIGQUIT, syscall.SIGWINCH}

// keeper supervises the application and its orphans. One goroutine both reaps the children and
// signals them, so it never signals a child's process id after the system has reused it.
type keeper struct {
	application int // It is 0 once the application has exited.
	status      int // It is 1 until the application has exited.

	grace    time.Duration
	limited  bool             // See Command.LimitStopTime.
	deadline <-chan time.Time // It is nil until the grace period starts.

	copies map[os.Signal]time.Time // When the keeper itself last received each terminal signal.
	stops  map[syscall.Signal]bool // The stop signals that outlog has asked it to forward.
	asked  map[int]bool            // The processes that have been sent a stop signal, by id.
}

// RunKeeper is the main function of a keeper process. It returns the application's exit status.
func Keep(args []string) int {
	flags := flag.NewFlagSet(KeeperArg, flag.ContinueOnError)
	grace := flags.Duration("grace", 0, "time until the processes are killed")
	limited := flags.Bool("limited", false, "begin the grace with a stop signal")
	nohup := flags.Bool("nohup", false, "ignore SIGHUP")
	if err := flags.Parse(args); err != nil {
		return statusUsage
	}
	if flags.NArg() == 0 {
		return statusUsage
	}

	ended := catch(syscall.SIGCHLD)
	copies := catch(ofTerminal...)
	// The keeper must survive these signals. It catches them, because the application would inherit an
	// ignored signal.
	catch(append(Passed, syscall.SIGHUP, syscall.SIGPIPE)...)
	if *nohup {
		signal.Ignore(syscall.SIGHUP)
	}

	syscall.CloseOnExec(requestsFile)
	runtime.LockOSThread() // On Linux, the application is killed when the thread that started it exits.
	cmd := attached(flags.Arg(0), flags.Args()[1:]...)
	adopt(cmd)
	if err := cmd.Start(); err != nil {
		failure := &StartError{err}
		fmt.Fprintln(os.Stderr, "outlog:", failure)
		return failure.Status()
	}

	k := keeper{
		application: cmd.Process.Pid,
		grace:       *grace,
		limited:     *limited,
		status:      1,
		copies:      map[os.Signal]time.Time{},
		stops:       map[syscall.Signal]bool{},
		asked:       map[int]bool{},
	}
	k.watch(ended, copies)
	return k.status
}

func catch(signals ...os.Signal) <-chan os.Signal {
	caught := make(chan os.Signal, 8)
	signal.Notify(caught, signals...)
	return caught
}

// readRequests reads the signals to forward from outlog's pipe, and sends them to requests. When
// the pipe closes, outlog is gone, and readRequests sends SIGKILL.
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

// supervise is the keeper's main loop. It returns when all children have exited, or after it has
// killed all that it can.
func (k *keeper) watch(ended, copies <-chan os.Signal) {
	requests, due := make(chan syscall.Signal), make(chan syscall.Signal)
	go readRequests(requests)

	var poll <-chan time.Time
	for k.collect() {
		if k.application == 0 && poll == nil {
			poll = time.Tick(orphanPoll)
		}

		select {
		case <-ended: // The loop's condition reaps the child.
		case s := <-copies:
			k.copies[s] = time.Now()
		case s := <-requests:
			if s == syscall.SIGKILL {
				k.killAll()
				return
			}
			k.note(s)
			if slices.Contains(ofTerminal, os.Signal(s)) {
				// Wait to see whether the terminal has sent this signal to the whole group.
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

// recordStopRequest remembers that outlog has received a stop signal, and starts the grace period
// if the application's stop time is limited. It ignores other signals.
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

// forward sends a signal to the application's processes (see signalRecipients), except those that
// have just received it from the terminal.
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

// gotFromTerminal reports whether a process has recently received a signal from the terminal. That
// is assumed if the keeper has received the signal directly, and both are in the same process
// group.
func (k *keeper) hasHad(pid int, s syscall.Signal, within time.Duration) bool {
	group, _ := syscall.Getpgid(pid)
	return time.Since(k.copies[s]) < within && group == syscall.Getpgrp()
}

// stopOrphans sends SIGTERM once to each process that the application has left behind, and normally
// starts the grace period.
//
// If the application died of a stop signal, it was probably a wrapper such as a shell or npm, and
// the real server is among the orphans. They then get unlimited time to stop, unless all of them
// ignore SIGTERM.
func (k *keeper) stopOrphans() {
	diedOf := syscall.Signal(k.status - statusSignalBase)
	wasStoppedByTerminal := IsStop(diedOf) && !k.copies[diedOf].IsZero()
	wasWrapper := k.stops[diedOf] || wasStoppedByTerminal

	finishing := false
	for _, pid := range childrenOf(os.Getpid()) {
		interrupted := k.hasHad(pid, syscall.SIGINT, k.grace) && !ignores(pid, syscall.SIGINT)
		if !k.asked[pid] && !interrupted {
			_ = syscall.Kill(pid, syscall.SIGTERM) // a process of another user cannot be stopped
		}
		k.asked[pid] = true
		finishing = finishing || !ignores(pid, syscall.SIGTERM)
	}

	waitsWithoutLimit := wasWrapper && finishing
	if !waitsWithoutLimit {
		k.beginGrace()
	}
}

// killAll kills the whole process tree, one generation at a time: when a child dies, the keeper
// inherits its children. It returns when no child is left that it may kill.
func (k *keeper) killAll() {
	killedAny := true
	for killedAny && k.collect() {
		killedAny = false
		for _, pid := range append(childrenOf(os.Getpid()), k.application) {
			if pid != 0 && syscall.Kill(pid, syscall.SIGKILL) == nil {
				killedAny = true
			}
		}
		time.Sleep(time.Millisecond)
	}
}

// reapChildren collects the children that have exited, and reports whether any child remains.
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
