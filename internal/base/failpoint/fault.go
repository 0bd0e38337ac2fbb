// Package failpoint injects faults at named points in the code. Tests use it to crash or pause a
// process at the worst moment, and to simulate failures of the disk or the broker.
//
// The only way to install a [Hook] is through an option named Failpoint. This package reads no
// environment variable and no flag, so a released binary cannot trigger a failpoint. A crash test
// starts its own test binary as a child, passes it a [Spec] as an argument, and checks the files
// that the child leaves behind.
package failpoint

import (
	"os"
	"sync/atomic"
)

// Hook is called with the name of each point that is reached. If it returns an error, the step
// after that point fails.
type Hook = func(point string) error

// Crash points. Each comment describes the state at that point.
const (
	NodeAfterLock         = "node.after-lock"         // The database is locked, but not opened.
	StoreAfterCopy        = "store.after-copy"        // A copy of the database is written, but not synced.
	StoreAfterMigration   = "store.after-migration"   // The schema is migrated, but not used yet.
	BrokerAfterQuarantine = "broker.after-quarantine" // The stream's store was moved away.
	BrokerAfterMark       = "broker.after-mark"       // The start marker is on disk; the server has not started.
	BrokerAfterStart      = "broker.after-start"      // The server has started; the marker still exists.
	RelayAfterRecreate    = "relay.after-recreate"    // The stream was recreated; the cursor is unchanged.
	StoreBeforeCommit     = "store.before-commit"     // A group's callbacks have run; nothing is committed.
	StoreAfterCommit      = "store.after-commit"      // The group is committed; no caller has been notified.
	RelayBeforePublish    = "relay.before-publish"    // A window of events is on disk, but not on the stream.
	RelayAfterPublish     = "relay.after-publish"     // The broker has acknowledged; the cursor has not moved.
	RelayBeforeCursor     = "relay.before-cursor"     // The cursor has moved in memory, but is not stored.
	RelayBeforePark       = "relay.before-park"       // The broker has refused an event, which is not parked yet.
	ConsumerAfterHandler  = "consumer.after-handler"  // A batch's handlers have run; nothing is committed.
	ConsumerAfterPark     = "consumer.after-park"     // A failed event is parked; nothing is committed.
	ConsumerAfterCommit   = "consumer.after-commit"   // A batch is committed, but not acknowledged to the stream.
	ConsumerAfterEffect   = "consumer.after-effect"   // An external effect has happened; its result is not stored.
	ConsumerAfterMark     = "consumer.after-mark"     // A suspect's marker is committed; its handler has not run.
	ConsumerAfterClear    = "consumer.after-clear"    // A reset has undone the effects; nothing is committed.
)

// Fault points. Each comment describes the fault that an error from the hook simulates.
const (
	NodeAppend      = "node.append"      // A call of node.Append fails.
	StoreCommit     = "store.commit"     // The commit of a group that appended events fails.
	StoreSync       = "store.sync"       // A sync of the WAL reports an error, although it has succeeded.
	SourceDuplicate = "source.duplicate" // A message is delivered twice.
	SourceAck       = "source.ack"       // An acknowledgement is lost, so its messages are redelivered.
)

// FaultPoints lists all fault points.
var FaultPoints = []string{NodeAppend, StoreCommit, StoreSync, SourceDuplicate, SourceAck}

// CrashPoints lists all crash points: first those of startup, then those along an event's path.
var CrashPoints = []string{
	NodeAfterLock, StoreAfterCopy, StoreAfterMigration,
	BrokerAfterQuarantine, BrokerAfterMark, BrokerAfterStart, RelayAfterRecreate,
	StoreBeforeCommit, StoreAfterCommit,
	RelayBeforePublish, RelayAfterPublish, RelayBeforeCursor, RelayBeforePark,
	ConsumerAfterHandler, ConsumerAfterPark, ConsumerAfterCommit,
	ConsumerAfterEffect, ConsumerAfterMark, ConsumerAfterClear,
}

// At returns a hook that runs action the nth time that point is reached, counted from 1. If n is 0,
// the action runs every time.
func At(point string, n int, action func() error) Hook {
	var hits atomic.Int64
	return func(reached string) error {
		if reached != point {
			return nil
		}
		if hit := hits.Add(1); n != 0 && hit != int64(n) {
			return nil
		}
		return action()
	}
}

// All returns a hook that calls the given hooks in order, and stops at the first error.
func All(hooks ...Hook) Hook {
	return func(point string) error {
		for _, h := range hooks {
			if err := h(point); err != nil {
				return err
			}
		}
		return nil
	}
}

// Fail returns an action that fails with err.
func Fail(err error) func() error { return func() error { return err } }

// Exit returns an action that exits the process without running deferred functions.
func Exit(status int) func() error {
	return func() error {
		os.Exit(status)
		return nil
	}
}

// Kill returns an action that kills the process as SIGKILL does. If that fails, the action panics,
// so that a crash test cannot continue without its crash.
func Kill() func() error {
	return func() error {
		p, err := os.FindProcess(os.Getpid())
		if err != nil {
			panic(err)
		}
		if err := p.Kill(); err != nil {
			panic(err)
		}
		select {} // Wait for the signal to arrive.
	}
}
