package relay_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/relay"
)

// On an external server, the relay only makes repairs that delete no message. Otherwise it waits
// for an operator, and then resumes by itself.
func TestExternalStreamIsNotDeleted(t *testing.T) {
	t.Parallel()
	const published, pending = 30, 5
	setup := func(t *testing.T, damage func(*relayFixture, *fakeStream)) (*relayFixture, *fakeStream) {
		f, stream := newFixture(t), &fakeStream{}
		f.appendEvents(published)
		f.publishAll(stream, relay.Options{External: true})
		damage(f, stream)
		f.appendEvents(pending)
		return f, stream
	}
	recreateAt := func(firstSeq uint64) func(*relayFixture, *fakeStream) {
		return func(f *relayFixture, stream *fakeStream) {
			require.NoError(f.t, stream.Recreate(f.t.Context(), firstSeq))
		}
	}

	for name, damage := range map[string]func(*relayFixture, *fakeStream){
		"equal":                        func(*relayFixture, *fakeStream) {},
		"ahead":                        func(f *relayFixture, _ *fakeStream) { f.resetCursor() },
		"lost tail":                    func(_ *relayFixture, stream *fakeStream) { stream.truncate(7) },
		"gone":                         func(_ *relayFixture, stream *fakeStream) { *stream = fakeStream{} },
		"recreated empty":              recreateAt(1),
		"crash after it was recreated": recreateAt(5000),
	} {
		t.Run("repairs/"+name, func(t *testing.T) {
			f, stream := setup(t, damage)

			f.publishAll(stream, relay.Options{External: true})

			require.Len(t, f.verifiedStream(stream), published+pending)
		})
	}

	for _, tc := range []struct {
		name       string
		damage     func(*relayFixture, *fakeStream)
		wantReason string
	}{
		{
			name:       "a foreign message at the tail",
			damage:     func(f *relayFixture, stream *fakeStream) { stream.appendForeign(f.t, 1) },
			wantReason: "message 31 is not of this log",
		},
		{
			name: "only a foreign message",
			damage: func(f *relayFixture, stream *fakeStream) {
				recreateAt(1)(f, stream)
				stream.appendForeign(f.t, 1)
				f.exec(`UPDATE outlog_publications
					SET first_stream_seq = first_stream_seq + 5, last_stream_seq = last_stream_seq + 5`)
				f.exec(`UPDATE outlog_relay SET stream_seq = stream_seq + 5`)
			},
			wantReason: "no longer knows",
		},
		{
			name: "a log that is older than the stream",
			damage: func(f *relayFixture, stream *fakeStream) {
				stream.msgs[25].Record.EventID = "an event that the log has lost"
				f.rewindCursor(20)
			},
			wantReason: "not what the log holds",
		},
	} {
		t.Run("waits for an operator/"+tc.name, func(t *testing.T) {
			f, stream := setup(t, tc.damage)
			before, err := stream.Tail(t.Context())
			require.NoError(t, err)
			var log testkit.Lines
			opts := relay.Options{Stream: "OUTLOG_x", External: true, BackoffMax: time.Millisecond, Logger: log.Logger()}

			r, stop := f.startRelay(stream, opts)
			waitUntil(t, func() bool { return r.Status().LastError != "" })

			status := r.Status()
			require.Contains(t, status.LastError, tc.wantReason)
			require.Contains(t, status.LastError, "`outlog reconcile --dry-run`")
			require.False(t, status.OutageSince.IsZero())
			after, err := stream.Tail(t.Context())
			require.NoError(t, err)
			require.Equal(t, before, after, "nothing may be deleted or published")

			// The operator empties the stream.
			require.NoError(t, stream.Recreate(t.Context(), 1))
			waitUntil(t, func() bool { return r.Status().Position == published+pending && r.Status().LastError == "" })
			stop()

			require.Len(t, f.verifiedStream(stream), published+pending)
			require.Equal(t, 1, log.With("until an operator reconciles"))
			require.Equal(t, 1, log.With("relay resumed"))
		})
	}
}

// A small stream has dropped some of the messages that were published just before a crash.
// The remaining ones prove that the stream belongs to the log.
func TestDroppedBeyondTheCursor(t *testing.T) {
	const published, dropped, pending = 30, 15, 5
	f, stream := newFixture(t), &fakeStream{}
	f.appendEvents(published)
	f.publishAll(stream, relay.Options{External: true})
	f.resetCursor()
	stream.dropOldest(dropped)
	f.appendEvents(pending)

	r := f.publishAll(stream, relay.Options{External: true})

	require.EqualValues(t, 1, r.Status().Advanced)
	require.Equal(t, published-dropped+pending, stream.messageCount())
	require.Equal(t, []string{"published 35"},
		f.queryStrings(`SELECT state || ' ' || count(*) FROM outbox_status GROUP BY state`))
}

func TestStreamThatDroppedAWholeWindowNeedsARebuild(t *testing.T) {
	for _, external := range []bool{false, true} {
		t.Run(fmt.Sprint("external ", external), func(t *testing.T) {
			f, stream := newFixture(t), &fakeStream{}
			opts := relay.Options{External: external, WindowRows: 10}
			f.appendEvents(30)
			f.publishAll(stream, opts)
			f.resetCursor()
			stream.dropOldest(opts.WindowRows)
			r, err := relay.New(f.db, f.log, stream, opts)
			require.NoError(t, err)

			plan, err := r.Plan(t.Context())

			require.NoError(t, err)
			require.Equal(t, "rebuild", plan.Action)
			require.Equal(t, external, plan.Refused)
		})
	}
}

// The stream ends with the last pruned event, so the log still has all that the stream has lost.
func TestLostTailWithPrunedLog(t *testing.T) {
	for name, through := range map[string]int{"between two publications": 3, "within one": 5} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, stream := newFixture(t), &fakeStream{}
				opts := relay.Options{External: true}
				f.appendEvents(3)
				f.publishAll(stream, opts)
				f.appendEvents(4)
				f.publishAll(stream, opts)
				time.Sleep(time.Hour)
				f.pruneThrough(through)
				stream.truncate(through)
				f.appendEvents(1)

				r := f.publishAll(stream, opts)

				require.EqualValues(t, 1, r.Status().Rewound)
				require.Equal(t, f.appended, stream.messageCount())
			})
		})
	}
}

// An idle relay notices a new owner before it compares the stream with its outdated cursor.
func TestTakenOverOwnerTouchesNoStream(t *testing.T) {
	const events = 3
	f, stream := newFixture(t), &fakeStream{}
	f.appendEvents(events)
	r, err := relay.New(f.db, f.log, stream, relay.Options{Poll: 10 * time.Millisecond})
	require.NoError(t, err)
	done := make(chan error, 1)
	go func() { done <- r.Run(t.Context()) }()
	waitUntil(t, func() bool { return r.Status().Position == events && stream.messageCount() == events })
	f.waitForValue(events, `SELECT position FROM outlog_relay`)

	f.exec(changeOwner)

	require.ErrorIs(t, testkit.Receive(t, done), relay.ErrFenced)
	require.Equal(t, events, stream.messageCount())
}

// expiringStream drops its oldest messages right after the first call of Tail.
type expiringStream struct {
	*fakeStream
	expiring int // the number of messages to drop
}

func (s *expiringStream) Tail(ctx context.Context) (relay.Tail, error) {
	tail, err := s.fakeStream.Tail(ctx)
	s.dropOldest(s.expiring)
	s.expiring = 0
	return tail, err
}

func TestMessagesThatExpireDuringAComparisonCauseNoRebuild(t *testing.T) {
	const confirmed, unconfirmed = 10, 5

	for name, external := range map[string]bool{"embedded": false, "external": true} {
		t.Run(name, func(t *testing.T) {
			f, stream := newFixture(t), &fakeStream{}
			opts := relay.Options{External: external}
			f.appendEvents(confirmed)
			f.publishAll(stream, opts)

			// All messages up to the cursor expire.
			r := f.publishAll(&expiringStream{fakeStream: stream, expiring: confirmed}, opts)
			require.Zero(t, r.Status().Rebuilt)

			// The stream gets ahead of the cursor, and its first message expires.
			f.appendEvents(unconfirmed)
			f.publishAll(stream, opts)
			f.exec(moveCursor, confirmed)
			f.exec(`DELETE FROM outlog_publications WHERE first_position > ?`, confirmed)
			f.exec(`UPDATE outlog_publications SET last_position = ?1, last_stream_seq = ?1
				WHERE last_position > ?1`, confirmed)
			r = f.publishAll(&expiringStream{fakeStream: stream, expiring: 1}, opts)

			require.Zero(t, r.Status().Rebuilt)
			require.False(t, r.Status().NeedsPerson)
			require.Equal(t, unconfirmed-1, stream.messageCount())
		})
	}
}
