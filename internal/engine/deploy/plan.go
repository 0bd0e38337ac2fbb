package deploy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// Release lists the consumers of a start or a reload. Those whose routes change must not run.
type Release struct {
	Consumers []Wanted
	Head      int64 // The events up to here were appended under the previous release.
	IsPartial bool  // The release says nothing about the other stored consumers.

	// StartNumber is the number of the start to which a partial release adds. What that start has removed counts
	// for rule 4.
	StartNumber int64

	// CountsMissingAsRemoved makes rule 4 treat each missing consumer as if this release removed it. A Go program
	// needs that, because it may rename a consumer over two releases.
	CountsMissingAsRemoved bool
}

// Wanted is one consumer of a release.
type Wanted struct {
	Name       string
	StoredName string   // the name under which it last ran, or "" if it is new
	Names      []string // See consumerstate.Identity.All.
	Formerly   string
	Routes     []string // the sorted entries of its stored types
	AddedAfter int64    // the log's head when the program added it

	Start          int64 // the cursor with which a new consumer begins
	IsStartDefault bool  // The user has not chosen Start.
	IsStartNow     bool  // The user has asked for new events only.
	AsksForPast    bool  // It starts with the first event, even if retention has kept that only for others.

	SkipsEarlierTimers bool // See consumerstate.NewConsumer.

	// NeedsHistory reports whether a new consumer must be refused if such events were pruned. It may be nil.
	NeedsHistory func(eventType, aggregateType string) bool

	// Policy is for the earlier events of a route that the consumer has never had. nil stands for Ask.
	Policy func(eventType, aggregateType string) Policy

	// WantedAfter has, by route, the log's head when this release began to wait for the previous one to stop.
	WantedAfter map[string]int64

	InFlight   []string  // the ids of the events that workers hold
	ApplyTypes string    // See parked.Queue.Types.
	DueBy      time.Time // See parked.Queue.DueBy.

	HasOnlyDoRoutes bool
}

// Policy lets a Go consumer answer rules 5 and 6 in advance.
type Policy int

// The policies.
const (
	Ask      Policy = iota // Hold the events that no consumer took.
	LeaveOut               // Hold none.
	Refuse                 // Refuse the release if there are any.
)

// Reader is a store.ReadPool or a *store.Tx.
type Reader interface {
	store.Querier
	parked.Scanner
}

// ErrUnfinished is returned by Plan while the steps of an earlier release are left. See Releases.Finish.
var ErrUnfinished = errors.New("the previous change of targets is still being carried out")

// Change is what a release does.
type Change struct {
	release  Release
	number   int64  // A release that changes no route shares its number with the next.
	basis    string // See consumerstate.ReadBasis.
	accounts []*account
}

// Plan compares a release with the stored routes, and changes nothing. It reads the log only if routes differ, and
// may then read all of it, so call it outside of a write transaction.
//
// Errors: a *Refusal, ErrUnfinished, or the store's.
func Plan(ctx context.Context, q Reader, release Release) (*Change, error) {
	change, err := readChange(ctx, q, release)
	if err != nil {
		return nil, fmt.Errorf("read the stored routes: %w", err)
	}
	if err := CheckFinished(ctx, q); err != nil {
		return nil, err
	}

	for _, a := range change.accounts {
		change.declare(a)
	}

	// planLosses follows planGains, because it counts the events that have not moved.
	stages := []func(context.Context, Reader, *account) error{
		change.checkOneOwner, change.checkHistory, change.planGains, change.planLosses, change.planPause, change.planRetirement,
	}
	for _, stage := range stages {
		for _, a := range change.accounts {
			err := stage(ctx, q, a)
			if _, isRefusal := errors.AsType[*Refusal](err); isRefusal {
				return nil, err
			}
			if err != nil {
				return nil, fmt.Errorf("find the events that a change of %s concerns: %w", a.newName(), err)
			}
		}
	}
	return change, nil
}

// readChange returns a change that has its accounts, but no effects yet.
func readChange(ctx context.Context, q store.Querier, release Release) (*Change, error) {
	basis, err := consumerstate.ReadBasis(ctx, q)
	if err != nil {
		return nil, err
	}
	accounts, err := readAccounts(ctx, q)
	if err != nil {
		return nil, err
	}

	change := &Change{release: release, number: lastReleaseNumber(accounts) + 1, basis: basis, accounts: accounts}
	if !release.IsPartial {
		for _, a := range accounts {
			a.routes = nil
		}
	}
	for i := range release.Consumers {
		change.include(&release.Consumers[i])
	}
	return change, nil
}

// include joins a consumer of the release with its stored state, if it has any.
func (c *Change) include(wanted *Wanted) {
	a := c.find(wanted.StoredName)
	if a == nil {
		a = newAccount(wanted)
		c.accounts = append(c.accounts, a)
	}
	a.wanted = wanted
	a.routes = wanted.Routes

	// A row under the new name has only waited, and the rename deletes it.
	if a.Name != wanted.Name {
		c.accounts = slices.DeleteFunc(c.accounts, func(other *account) bool { return other.Name == wanted.Name })
	}
}

// find returns the account with a stored name, or nil.
func (c *Change) find(name string) *account {
	for _, a := range c.accounts {
		if a.Name == name {
			return a
		}
	}
	return nil
}

// Effects returns what the change does to events, by consumer.
func (c *Change) Effects() (effects []Effect) {
	for _, a := range c.accounts {
		for _, g := range a.groups.list {
			if !g.areRuns {
				effects = append(effects, g.effectAt(a))
			}
		}
		effects = append(effects, a.warnings...)
	}
	return effects
}

// startNumber returns the StartNumber for the consumers that are added after this release. A start without consumers
// that follows another one continues it, because the first has already ended all routes.
func (c *Change) startNumber() int64 {
	if len(c.release.Consumers) == 0 && c.isEmpty() {
		return c.number - 1
	}
	return c.number
}

// isEmpty reports whether there is nothing to store.
func (c *Change) isEmpty() bool {
	return !slices.ContainsFunc(c.accounts, func(a *account) bool {
		return a.isChanged() || a.Name != a.newName() || len(a.retiredTypes) > 0
	})
}
