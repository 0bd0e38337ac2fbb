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

	"outlog/internal/base/platform"
)

const (
	// requestsFD is the descriptor of the pipe on which outlog asks the keeper to forward signals.
	requestsFD = 3

	// A forwarded signal counts as coming from the terminal if the keeper receives it directly too.
	// The keeper waits directSignalWait for that, and then looks back by directSignalMaxAge.
	directSignalWait   = 100 * time.Millisecond
	directSignalMaxAge = time.Second

	// orphanPollInterval is how often the keeper checks for new orphans after the application has
	// exited. No signal announces them.
	orphanPollInterval = 50 * time.Millisecond
)

// terminalSignals lists the signals that a terminal sends to the whole process group. If the keeper
// receives such a signal directly, so has the application, and forwarding would duplicate it.
var terminalSignals = []os.Signal{syscall.SIGINT, syscall.SIGQUIT, syscall.SIGWINCH}

// keeper supervises the application and its orphans. One goroutine both reaps the children and
// signals them, so it never signals a child's process id after the system has reused it.
type keeper struct {
	appPID    int // 0 once the application has exited
	appStatus int // 1 until the application has exited

	gracePeriod   time.Duration
	limitStopTime bool             // See Command.LimitStopTime.
	killDeadline  <-chan time.Time // nil until the grace period starts

	receivedDirectlyAt map[os.Signal]time.Time // When the keeper itself last received each terminal signal.
	stopRequests       map[syscall.Signal]bool // The stop signals that outlog has asked it to forward.
	askedToStop        map[int]bool            // The processes that have been sent a stop signal, by id.
}

// RunKeeper is the main function of the keeper, a helper process between outlog and the
// application. It starts the application, forwards signals to it, and kills it if outlog dies. It
// returns the application's exit status.
func RunKeeper(args []string) int {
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

	childExits := catchSignals(syscall.SIGCHLD)
	directSignals := catchSignals(terminalSignals...)
	// The keeper must survive these signals. It catches and drops them instead of ignoring them,
	// because the application would inherit the instruction to ignore them.
	catchSignals(append(ForwardedSignals, syscall.SIGHUP, syscall.SIGPIPE)...)
	if *nohup {
		signal.Ignore(syscall.SIGHUP)
	}

	syscall.CloseOnExec(requestsFD)
	runtime.LockOSThread() // On Linux, the application is killed when the thread that started it exits.
	cmd := commandWithStdio(flags.Arg(0), flags.Args()[1:]...)
	adoptOrphans(cmd)
	if err := cmd.Start(); err != nil {
		failure := &StartError{err}
		fmt.Fprintln(os.Stderr, "outlog:", failure)
		return failure.ExitStatus()
	}

	k := keeper{
		appPID:             cmd.Process.Pid,
		gracePeriod:        *grace,
		limitStopTime:      *limited,
		appStatus:          1,
		receivedDirectlyAt: map[os.Signal]time.Time{},
		stopRequests:       map[syscall.Signal]bool{},
		askedToStop:        map[int]bool{},
	}
	k.supervise(childExits, directSignals)
	return k.appStatus
}

func catchSignals(signals ...os.Signal) <-chan os.Signal {
	caught := make(chan os.Signal, 8)
	signal.Notify(caught, signals...)
	return caught
}

// readRequests reads the signals to forward from outlog's pipe, and sends them to requests. When
// the pipe closes, outlog is gone, and readRequests sends SIGKILL.
func readRequests(requests chan<- syscall.Signal) {
	pipe := os.NewFile(requestsFD, "requests")
	for {
		var request [1]byte
		if _, err := pipe.Read(request[:]); err != nil {
			requests <- syscall.SIGKILL
			return
		}
		requests <- syscall.Signal(request[0])
	}
}

// supervise forwards the signals that outlog requests to the application, and stops the processes
// that the application leaves behind. It returns when all children have exited, or after it has
// killed all that it can.
//
// directSignals has the signals that the keeper itself receives, such as a terminal's Ctrl-C. The
// application has received those too, and must not get them twice.
func (k *keeper) supervise(childExits, directSignals <-chan os.Signal) {
	requests, delayedRequests := make(chan syscall.Signal), make(chan syscall.Signal)
	go readRequests(requests)

	var orphanPoll <-chan time.Time
	for k.reapChildren() {
		if k.appPID == 0 && orphanPoll == nil {
			orphanPoll = time.Tick(orphanPollInterval)
		}

		select {
		case <-childExits: // The loop's condition reaps the child.
		case sig := <-directSignals:
			k.receivedDirectlyAt[sig] = time.Now()
		case sig := <-requests:
			if sig == syscall.SIGKILL {
				k.killAll()
				return
			}
			k.recordStopRequest(sig)
			if slices.Contains(terminalSignals, os.Signal(sig)) {
				// Wait to see whether the terminal has sent this signal to the whole group.
				time.AfterFunc(directSignalWait, func() { delayedRequests <- sig })
			} else {
				k.forward(sig)
			}
		case sig := <-delayedRequests:
			// Record the terminal's signals first, so that forward can skip a duplicate.
			for len(directSignals) > 0 {
				k.receivedDirectlyAt[<-directSignals] = time.Now()
			}
			k.forward(sig)
		case <-orphanPoll:
			k.stopOrphans()
		case <-k.killDeadline:
			k.killAll()
			return
		}
	}
}

// recordStopRequest remembers that outlog has received a stop signal, and starts the grace period
// if the application's stop time is limited. It ignores other signals.
func (k *keeper) recordStopRequest(sig syscall.Signal) {
	if !platform.IsStopSignal(sig) {
		return
	}
	k.stopRequests[sig] = true
	if k.limitStopTime {
		k.startGracePeriod()
	}
}

func (k *keeper) startGracePeriod() {
	if k.killDeadline == nil {
		k.killDeadline = time.After(k.gracePeriod)
	}
}

// forward sends a signal to the application's processes (see signalRecipients), except those that
// have just received it from the terminal.
func (k *keeper) forward(sig syscall.Signal) {
	if k.appPID == 0 {
		return
	}

	for _, pid := range signalRecipients(k.appPID, sig) {
		// Remember the request, so that stopOrphans does not send this process a second one.
		if platform.IsStopSignal(sig) && !ignoresSignal(pid, sig) {
			k.askedToStop[pid] = true
		}
		if k.gotFromTerminal(pid, sig, directSignalMaxAge) {
			continue
		}
		if err := syscall.Kill(pid, sig); errors.Is(err, syscall.EPERM) {
			fmt.Fprintf(os.Stderr, "outlog: cannot pass a signal on to process %d, which runs as another user; "+
				"that needs the capability KILL\n", pid)
		}
	}
}

// gotFromTerminal reports whether a process has recently received a signal from the terminal. That
// is assumed if the keeper has received the signal directly, and both are in the same process
// group.
func (k *keeper) gotFromTerminal(pid int, sig syscall.Signal, within time.Duration) bool {
	group, _ := syscall.Getpgid(pid)
	return time.Since(k.receivedDirectlyAt[sig]) < within && group == syscall.Getpgrp()
}

// stopOrphans sends SIGTERM once to each process that the application has left behind, and starts
// the grace period, after which they are killed.
//
// There is one exception. If the application died of a stop signal, it was probably a wrapper such
// as a shell or npm, and the real server is among the orphans. The grace period then starts here
// only if all orphans ignore SIGTERM.
func (k *keeper) stopOrphans() {
	// The status is 128+n after death by signal n. Any other status matches no stop signal.
	fatalSignal := syscall.Signal(k.appStatus - statusSignalBase)
	wasStoppedByTerminal := platform.IsStopSignal(fatalSignal) && !k.receivedDirectlyAt[fatalSignal].IsZero()
	wasWrapper := k.stopRequests[fatalSignal] || wasStoppedByTerminal

	anyHonorsSIGTERM := false
	for _, pid := range childrenOf(os.Getpid()) {
		gotCtrlC := k.gotFromTerminal(pid, syscall.SIGINT, k.gracePeriod) && !ignoresSignal(pid, syscall.SIGINT)
		if !k.askedToStop[pid] && !gotCtrlC {
			_ = syscall.Kill(pid, syscall.SIGTERM) // A process of another user cannot be stopped.
		}
		k.askedToStop[pid] = true
		anyHonorsSIGTERM = anyHonorsSIGTERM || !ignoresSignal(pid, syscall.SIGTERM)
	}

	hasCrashed := k.appStatus != 0 && len(k.stopRequests) == 0 && !wasStoppedByTerminal
	if hasCrashed {
		k.gracePeriod = min(k.gracePeriod, CrashTimeout)
	}
	waitsWithoutLimit := wasWrapper && anyHonorsSIGTERM
	if !waitsWithoutLimit {
		k.startGracePeriod()
	}
}

// killAll kills the whole process tree, one generation at a time: when a child dies, the keeper
// inherits its children. It returns when no child is left that it may kill.
func (k *keeper) killAll() {
	killedAny := true
	for killedAny && k.reapChildren() {
		killedAny = false
		// childrenOf finds nothing without /proc, so add the application. Its id is 0 once it has
		// exited.
		for _, pid := range append(childrenOf(os.Getpid()), k.appPID) {
			if pid != 0 && syscall.Kill(pid, syscall.SIGKILL) == nil {
				killedAny = true
			}
		}
		time.Sleep(time.Millisecond)
	}
}

// reapChildren collects the children that have exited, and reports whether any child remains.
func (k *keeper) reapChildren() bool {
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, syscall.WNOHANG, nil)
		// No further child has exited. ECHILD says that none is running either.
		if pid <= 0 {
			return !errors.Is(err, syscall.ECHILD)
		}

		delete(k.askedToStop, pid)
		if pid == k.appPID {
			k.appPID = 0
			k.appStatus = shellStatus(status)
		}
	}
}
