//go:build unix

package child

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"
)

const (
	// requestsFile is the descriptor of the pipe from outlog.
	requestsFile = 3
	// sameInterrupt is how long the keeper waits for its own copy of a SIGINT that outlog reports.
	sameInterrupt = 100 * time.Millisecond
	// orphanPoll is how often it checks for new orphans after the application's end. No signal reports them.
	orphanPoll = 50 * time.Millisecond
)

// keeper signals only its own children, from the goroutine that collects them. So it never uses a
// process id that another process has taken over.
type keeper struct {
	application int // its process id, or 0 once it has ended
	status      int // 1 until then
	grace       time.Duration
	deadline    <-chan time.Time // nil until the stop begins
	interrupted bool             // a SIGINT went to the whole process group, as Ctrl-C does
	asked       map[int]bool     // the children that were asked to stop
}

// Keep is the main function of a keeper. It returns the application's status.
func Keep(args []string) int {
	flags := flag.NewFlagSet(KeeperArg, flag.ContinueOnError)
	grace := flags.Duration("grace", 0, "time until the application is killed")
	nohup := flags.Bool("nohup", false, "ignore SIGHUP")
	if err := flags.Parse(args); err != nil || flags.NArg() == 0 {
		return 2
	}
	ended := catch(syscall.SIGCHLD)
	interrupts := catch(syscall.SIGINT)
	catch(syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGPIPE) // the application would inherit ignored ones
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
	k := keeper{application: cmd.Process.Pid, grace: *grace, status: 1, asked: map[int]bool{}}
	k.watch(ended, interrupts)
	return k.status
}

func catch(signals ...os.Signal) <-chan os.Signal {
	caught := make(chan os.Signal, 1)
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
func (k *keeper) watch(ended, interrupts <-chan os.Signal) {
	requests := make(chan syscall.Signal)
	go readRequests(requests)
	var poll, interruptAt <-chan time.Time
	for k.collect() {
		if k.application == 0 && poll == nil {
			k.beginStop()
			poll = time.Tick(orphanPoll)
		}
		select {
		case <-ended:
		case <-interrupts:
			k.interrupted = true
		case request := <-requests:
			k.beginStop()
			if request == syscall.SIGKILL {
				k.killAll()
				return
			}
			if request == syscall.SIGINT {
				interruptAt = time.After(sameInterrupt)
			} else {
				k.signalOnce(k.application, request)
			}
		case <-interruptAt:
			if len(interrupts) == 0 {
				k.signalOnce(k.application, syscall.SIGINT)
			}
		case <-poll:
			for _, pid := range children() {
				k.signalOnce(pid, syscall.SIGTERM)
			}
		case <-k.deadline:
			k.killAll()
			return
		}
	}
}

func (k *keeper) beginStop() {
	if k.deadline == nil {
		k.deadline = time.After(k.grace)
	}
}

// signalOnce signals a child, unless that has been asked to stop before.
func (k *keeper) signalOnce(pid int, s syscall.Signal) {
	if pid == 0 || k.asked[pid] {
		return
	}
	group, _ := syscall.Getpgid(pid)
	hadInterrupt := k.interrupted && group == syscall.Getpgrp()
	if !hadInterrupt {
		k.asked[pid] = true
		_ = syscall.Kill(pid, s) // a process of another user cannot be stopped
	}
}

// killAll kills one generation after the other, as each becomes the keeper's own.
func (k *keeper) killAll() {
	for killed := true; killed && k.collect(); time.Sleep(time.Millisecond) {
		killed = false
		for _, pid := range append(children(), k.application) {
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
