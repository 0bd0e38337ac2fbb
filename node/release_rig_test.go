package node_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/base/failpoint"
	"outlog/internal/dev/dbtemplate"
	"outlog/internal/engine/deploy"
	"outlog/manage"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// rig runs successive releases of one program on one database, and records what each kind of work has done.
// Its events are numbered from 1, and have their number as their payload.
type rig struct {
	*testing.T
	*node.Node
	options         node.Options
	appendsReceipts bool // Each Do handler appends an event before it succeeds or fails.

	members     []deploy.Member  // those of the last call of prepare
	eventIDs    map[int64]string // by number
	commitsLeft atomic.Int64     // See storeUntilKilled.

	mu       sync.Mutex
	done     map[string][]int64 // numbers, by work
	receipts map[receiptKey]map[string]bool
	failure  error // what each handler returns
}

type receiptKey struct {
	work   string
	number int64
}

func runRig(t *testing.T, story func(r *rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{T: t, eventIDs: map[int64]string{}, done: map[string][]int64{}, receipts: map[receiptKey]map[string]bool{}}
		r.options = node.Options{Dir: t.TempDir(), NoBroker: true, Logger: slog.New(slog.DiscardHandler)}
		r.options.Engine.Failpoint = r.failLateCommits
		r.commitsLeft.Store(math.MaxInt64)
		_, err := dbtemplate.Create(t.Context(), node.DatabasePath(r.options.Dir))
		require.NoError(t, err)

		defer func() { _ = r.Close() }() // A story may end with a refused start.
		story(r)
	})
}

func (r *rig) failLateCommits(point string) error {
	if point == failpoint.StoreBeforeCommit && r.commitsLeft.Add(-1) < 0 {
		return errors.New("killed")
	}
	return nil
}

// stop replaces the node by one that does not run, so that further events become a backlog.
func (r *rig) stop() {
	if r.Node != nil {
		require.NoError(r, r.Close())
	}

	var err error
	r.Node, err = node.Open(r.Context(), r.options)
	require.NoError(r, err)
}

// consumer reads "NAME OPTION... TYPE:WORK...". A work that begins with "table" has an Apply route. A TYPE with a *
// has a DoAny route, and its WORK may be a list such as "A1=mail,A2=sms".
func (r *rig) consumer(text string) consumer.Options {
	words := strings.Fields(text)
	o := consumer.Options{Name: words[0], Start: consumer.Now, BackoffMin: time.Hour, BackoffMax: time.Hour}
	for _, word := range words[1:] {
		key, value, _ := strings.Cut(word, ":")
		switch key {
		case "Beginning":
			o.Start = consumer.Beginning
		case "Oldest":
			o.Start = consumer.Oldest
		case "FromNow":
			o.NewTypes = consumer.FromNow
		case "Formerly":
			o.Formerly = value
		default:
			o.Routes = append(o.Routes, r.route(key, value))
		}
	}
	return o
}

func (r *rig) route(eventType, work string) consumer.Route {
	if strings.Contains(eventType, "*") {
		return consumer.DoAny([]string{eventType}, func(ctx context.Context, e consumer.Event[[]byte]) error {
			number, err := strconv.ParseInt(string(e.Data), 10, 64)
			if err != nil {
				return err
			}
			return r.send(ctx, workOf(e.Type, work), number)
		})
	}

	definition := event.Define[int64]("rental", eventType)
	if strings.HasPrefix(work, "table") {
		return definition.Apply(func(_ context.Context, _ *store.Tx, e consumer.Event[int64]) error { return r.do(work, e.Data) })
	}
	return definition.Do(func(ctx context.Context, e consumer.Event[int64]) error { return r.send(ctx, work, e.Data) })
}

// workOf picks a type's work from a list, or returns the only one.
func workOf(eventType, list string) string {
	for entry := range strings.SplitSeq(list, ",") {
		if work, isMatch := strings.CutPrefix(entry, eventType+"="); isMatch {
			return work
		}
	}
	return list
}

// send is a Do handler.
func (r *rig) send(ctx context.Context, work string, number int64) error {
	if !r.appendsReceipts {
		return r.do(work, number)
	}

	var appended []outbox.Appended
	err := r.Update(ctx, func(tx *store.Tx) (err error) {
		appended, err = r.Append(ctx, tx, event.Define[int64]("receipt", "Issued").Event(work, number))
		return err
	})
	if err != nil {
		return err
	}

	r.mu.Lock()
	key := receiptKey{work, number}
	if r.receipts[key] == nil {
		r.receipts[key] = map[string]bool{}
	}
	r.receipts[key][appended[0].ID] = true
	r.mu.Unlock()
	return r.do(work, number)
}

func (r *rig) do(work string, number int64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.failure == nil {
		r.done[work] = append(r.done[work], number)
	}
	return r.failure
}

func (r *rig) fail(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failure = err
}

// prepare opens a node with these consumers, and does not start it.
func (r *rig) prepare(consumers ...string) {
	r.stop()
	r.members = nil
	for _, text := range consumers {
		options := r.consumer(text)
		require.NoError(r, r.Handle(options))
		r.members = append(r.members, r.Engine().Consumer(options.Name).Engine().Member())
	}
}

// storeUntilKilled stores the prepared release without running it. All but the first few commits fail, as if the
// process had been killed. It reports whether the release is stored.
func (r *rig) storeUntilKilled(commits int64) bool {
	r.commitsLeft.Store(commits)
	_, err := r.Engine().Releases().Reload(r.Context(), r.members)
	r.commitsLeft.Store(math.MaxInt64)

	if err != nil {
		require.ErrorContains(r, err, "killed")
	}
	return err == nil
}

func (r *rig) tryRelease(consumers ...string) error {
	r.prepare(consumers...)
	defer time.Sleep(time.Minute)
	return r.Start(r.Context())
}

func (r *rig) release(consumers ...string) {
	r.Helper()
	require.NoError(r, r.tryRelease(consumers...))
}

// add appends one event for each of the aggregates, which are separated by spaces.
func (r *rig) add(eventType, aggregateIDs string) {
	for id := range strings.FieldsSeq(aggregateIDs) {
		r.appendNext(eventType, id, time.Time{})
	}
	time.Sleep(time.Minute)
}

func (r *rig) remind(eventType, aggregateID string, delay time.Duration) {
	r.appendNext(eventType, aggregateID, time.Now().Add(delay))
}

func (r *rig) appendNext(eventType, aggregateID string, notBefore time.Time) (number int64) {
	number = int64(len(r.eventIDs) + 1)
	next := event.Define[int64]("rental", eventType).Event(aggregateID, number)
	next.NotBefore = notBefore

	var appended []outbox.Appended
	require.NoError(r, r.Update(r.Context(), func(tx *store.Tx) (err error) {
		appended, err = r.Append(r.Context(), tx, next)
		return err
	}))
	r.eventIDs[number] = appended[0].ID
	return number
}

func (r *rig) doneFor(work string) []int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.done[work])
}

// receiptIDs returns the distinct ids that a work's appends for an event have got.
func (r *rig) receiptIDs(work string, number int64) []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Keys(r.receipts[receiptKey{work, number}]))
}

// requireDone requires that a work was done exactly once for each of these events, and for no other.
func (r *rig) requireDone(work string, numbers ...int64) {
	r.Helper()
	time.Sleep(time.Minute)
	require.ElementsMatch(r, numbers, r.doneFor(work), "the events for which %s was done", work)
}

func (r *rig) health() string {
	time.Sleep(10 * time.Minute)
	return fmt.Sprint(r.Health(r.Context()))
}

// requireQuiet requires that health reports nothing, and that the tables agree.
func (r *rig) requireQuiet() {
	r.Helper()
	require.Equal(r, "[]", r.health())
	verify(r.T, r.Node)
}

func (r *rig) failures(filter manage.Filter) (failures []manage.Failure) {
	for failure, err := range manage.Failures(r.Context(), r.Node, filter) {
		require.NoError(r, err)
		failures = append(failures, failure)
	}
	return failures
}

// retryEach retries each failed event of a consumer by its id, and returns their number.
func (r *rig) retryEach(name string) int {
	failures := r.failures(manage.Filter{Consumer: name})
	for _, f := range failures {
		require.NoError(r, manage.Retry(r.Context(), r.Node, name, f.Event.EventID))
	}
	time.Sleep(time.Minute)
	return len(failures)
}

// discardEach is like retryEach, but gives the events up.
func (r *rig) discardEach(name string) int {
	failures := r.failures(manage.Filter{Consumer: name})
	for _, f := range failures {
		require.NoError(r, manage.Discard(r.Context(), r.Node, name, f.Event.EventID, "not wanted"))
	}
	time.Sleep(time.Minute)
	return len(failures)
}
