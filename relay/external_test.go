package relay_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/maintenance/retention"
	"outlog/relay"
)

// TestExternalStreamIsNotDeleted: on a server that is not the relay's alone it
// repairs what costs no message, and leaves the rest as it is until a person
// has decided; then it goes on by itself.
func TestExternalStreamIsNotDeleted(t *testing.T) {
	t.Parallel()
	recreate := func(first uint64) func(r *rig, s *memory) {
		return func(r *rig, s *memory) { require.NoError(r.t, s.Recreate(r.t.Context(), first)) }
	}
	stray := func(r *rig, s *memory) {
		_, err := s.Append(r.t.Context(), s.last(), []relay.Message{{}})
		require.NoError(r.t, err)
	}
	for _, tc := range []struct {
		name    string
		refused string // the reason, "" when it is repaired
		breakIt func(r *rig, s *memory)
	}{
		{"equal", "", func(*rig, *memory) {}},
		{"ahead", "", func(r *rig, _ *memory) {
			r.exec(`UPDATE outlog_relay SET position = 0, event_id = '', stream_seq = 0`)
			r.exec(`DELETE FROM outlog_publications`)
		}},
		{"lost tail", "", func(_ *rig, s *memory) { s.cut(7) }},
		{"gone", "", func(_ *rig, s *memory) { *s = memory{} }},
		{"recreated empty", "", recreate(1)},
		{"crash after it was recreated", "", recreate(5000)},
		{"a stray message at the tail", "message 31 is not of this log", stray},
		{"a stray message alone", "no longer knows", func(r *rig, s *memory) {
			recreate(1)(r, s)
			stray(r, s)
			r.exec(`UPDATE outlog_publications SET first_stream_seq = first_stream_seq + 5, last_stream_seq = last_stream_seq + 5`)
			r.exec(`UPDATE outlog_relay SET stream_seq = stream_seq + 5`)
		}},
		{"an older log beside a newer stream", "not what the log holds", func(r *rig, s *memory) {
			s.msgs[25].Record.EventID = "an event that the log has lost"
			r.exec(`UPDATE outlog_relay SET position = 20, event_id = (SELECT event_id FROM outbox WHERE position = 20), stream_seq = 20`)
			r.exec(`DELETE FROM outlog_publications`)
			r.exec(`INSERT INTO outlog_publications VALUES (1, 20, 1, 20, 0)`)
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			r, s := newLog(t), &memory{}
			r.append(30)
			r.relay(s, relay.Options{External: true})
			tc.breakIt(r, s)
			r.append(5)
			if tc.refused == "" {
				r.relay(s, relay.Options{External: true})
				require.Len(t, r.stream(s), 35)
				return
			}
			before, err := s.Tail(t.Context())
			require.NoError(t, err)
			var log testkit.Lines
			re, stop := r.start(s, relay.Options{Stream: "OUTLOG_x", External: true, BackoffMax: time.Millisecond, Logger: log.Logger()})
			require.Eventually(t, func() bool { return re.Status().LastError != "" }, testkit.Limit, time.Millisecond)
			text := re.Status().LastError
			require.Contains(t, text, tc.refused)
			require.Contains(t, text, "`outlog reconcile --dry-run`")
			require.False(t, re.Status().OutageSince.IsZero())
			after, err := s.Tail(t.Context())
			require.NoError(t, err)
			require.Equal(t, before, after, "nothing may be deleted or published")
			require.NoError(t, s.Recreate(t.Context(), 1)) // the person decides
			require.Eventually(t, func() bool { return re.Status().Position == int64(r.appended) && re.Status().LastError == "" }, testkit.Limit, time.Millisecond)
			stop()
			require.Len(t, r.stream(s), 35)
			require.Equal(t, 1, log.With("until an operator reconciles"))
			require.Equal(t, 1, log.With("relay resumed"))
		})
	}
}

// TestDroppedBeyondTheCursor: the limits of a small stream have dropped some of what was
// published just before a crash. The remaining messages show that the stream was the log's.
func TestDroppedBeyondTheCursor(t *testing.T) {
	r, s := newLog(t), &memory{}
	r.append(30)
	r.relay(s, relay.Options{External: true})
	r.exec(`UPDATE outlog_relay SET position = 0, event_id = '', stream_seq = 0`)
	r.exec(`DELETE FROM outlog_publications`)
	s.first, s.msgs = s.first+15, s.msgs[15:]
	r.append(5)
	require.EqualValues(t, 1, r.relay(s, relay.Options{External: true}).Status().Advanced)
	require.Equal(t, 20, s.stored())
	require.Equal(t, []string{"published 35"}, r.list(`SELECT state || ' ' || count(*) FROM outbox_status GROUP BY state`))
}

// TestDroppedMoreThanAWindow: the relay looks no further than that for what is left.
func TestDroppedMoreThanAWindow(t *testing.T) {
	for _, external := range []bool{false, true} {
		t.Run(fmt.Sprint("external ", external), func(t *testing.T) {
			r, s := newLog(t), &memory{}
			o := relay.Options{External: external, WindowRows: 10}
			r.append(30)
			r.relay(s, o)
			r.exec(`UPDATE outlog_relay SET position = 0, event_id = '', stream_seq = 0`)
			r.exec(`DELETE FROM outlog_publications`)
			s.first, s.msgs = s.first+10, s.msgs[10:]
			re, err := relay.New(r.db, r.log, s, o)
			require.NoError(t, err)
			p, err := re.Plan(t.Context())
			require.NoError(t, err)
			require.Equal(t, "rebuild", p.Action)
			require.Equal(t, external, p.Refused)
		})
	}
}

// TestLostTailWithPrunedLog: the stream ends with the last event that was pruned. The log,
// which begins after it, is all that has to be published again.
func TestLostTailWithPrunedLog(t *testing.T) {
	for name, through := range map[string]int{"between two publications": 3, "within one": 5} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, s := newLog(t), &memory{}
				o := relay.Options{External: true}
				r.append(3)
				r.relay(s, o)
				r.append(4)
				r.relay(s, o)
				time.Sleep(time.Hour)
				_, err := retention.Prune(t.Context(), r.db, r.log, retention.Options{Rule: retention.Rule{Through: int64(through)}})
				require.NoError(t, err)
				s.cut(through)
				r.append(1)
				require.EqualValues(t, 1, r.relay(s, o).Status().Rewound)
				require.Equal(t, 8, s.stored())
			})
		})
	}
}

// TestTakenOverOwnerTouchesNoStream: an owner that was taken over while it did
// nothing learns it before it compares the stream with its old cursor, and
// deletes nothing.
func TestTakenOverOwnerTouchesNoStream(t *testing.T) {
	r, s := newLog(t), &memory{}
	r.append(3)
	re, err := relay.New(r.db, r.log, s, relay.Options{Poll: 10 * time.Millisecond})
	require.NoError(t, err)
	done := make(chan error, 1)
	go func() { done <- re.Run(t.Context()) }()
	require.Eventually(t, func() bool { return re.Status().Position == 3 && s.stored() == 3 }, testkit.Limit, time.Millisecond)
	r.eventually(3, `SELECT position FROM outlog_relay`)
	r.exec(`UPDATE outlog_relay SET token = token + 1`)
	require.ErrorIs(t, testkit.Receive(t, done), relay.ErrFenced)
	require.Equal(t, 3, s.stored())
}

// forgetful drops its oldest messages right after it was asked where it begins.
type forgetful struct {
	*memory
	drop int // how many, once
}

func (f *forgetful) Tail(ctx context.Context) (relay.Tail, error) {
	t, err := f.memory.Tail(ctx)
	f.forget(f.drop)
	f.drop = 0
	return t, err
}

func (s *memory) forget(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.first, s.msgs = s.first+uint64(n), slices.Clone(s.msgs[n:])
}

// TestMessagesExpireDuringALook: that some or all messages have gone since the relay
// began to look is no reason to rebuild the stream.
func TestMessagesExpireDuringALook(t *testing.T) {
	for _, external := range []bool{false, true} {
		r, s := newLog(t), &memory{}
		o := relay.Options{External: external}
		r.append(10)
		r.relay(s, o)
		re := r.relay(&forgetful{s, 10}, o)
		require.Zero(t, re.Status().Rebuilt)

		r.append(5)
		r.relay(s, o)
		r.exec(`UPDATE outlog_relay SET position = 10, stream_seq = 10, event_id = (SELECT event_id FROM outbox WHERE position = 10)`)
		r.exec(`DELETE FROM outlog_publications WHERE first_position > 10`)
		r.exec(`UPDATE outlog_publications SET last_position = 10, last_stream_seq = 10 WHERE last_position > 10`)
		re = r.relay(&forgetful{s, 1}, o)
		require.Zero(t, re.Status().Rebuilt)
		require.False(t, re.Status().NeedsPerson)
		require.Equal(t, 4, s.stored())
	}
}
