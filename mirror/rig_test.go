package mirror_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/dbtemplate"
	"outlog/internal/dev/testkit"
	"outlog/mirror"
	"outlog/outbox"
	"outlog/store"
)

const logID = "00000000000000aa"

// stream is a scripted one, and a Source on it.
type stream struct {
	mu      sync.Mutex
	msgs    []mirror.Message // by sequence, which may have gaps
	last    uint64           // sequence given out
	prev    int64            // position of the last message of the log
	err     error            // what Fetch returns, nil: messages
	changed chan struct{}

	at       int // index of the next message to return, -1: find it
	restarts int
}

func newStream() *stream { return &stream{changed: make(chan struct{}), at: -1} }

func (s *stream) do(fn func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fn()
	close(s.changed)
	s.changed = make(chan struct{})
}

// publish adds events at the end.
func (s *stream) publish(events ...outbox.Record) {
	s.do(func() {
		for _, e := range events {
			s.last++
			s.msgs = append(s.msgs, mirror.Message{LogID: logID, Seq: s.last, Prev: s.prev, Record: e})
			s.prev = e.Position
		}
	})
}

// rebuild recreates the stream with these events; before is the position that the first of
// them follows.
func (s *stream) rebuild(before int64, events ...outbox.Record) {
	s.do(func() {
		s.msgs, s.prev, s.at = nil, before, -1
		s.last += 10_000
	})
	s.publish(events...)
}

// expire removes the first n messages.
func (s *stream) expire(n int) {
	s.do(func() { s.msgs, s.at = s.msgs[n:], max(-1, s.at-n) })
}

func (s *stream) Fetch(ctx context.Context, place outbox.Place, max int) ([]mirror.Message, error) {
	for {
		s.mu.Lock()
		changed := s.changed
		if s.err != nil {
			s.mu.Unlock()
			return nil, s.err
		}
		if s.at < 0 {
			s.at = 0
			for i, m := range s.msgs {
				if m.Seq == place.Seq && m.Record.EventID == place.EventID {
					s.at = i + 1
				}
			}
			s.mu.Unlock()
			return nil, nil
		}
		n := min(max, len(s.msgs)-s.at)
		out := s.msgs[s.at : s.at+n]
		s.at += n
		s.mu.Unlock()
		if n > 0 {
			return out, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (s *stream) Restart() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.at = -1
	s.restarts++
}

func (s *stream) Last(context.Context) (mirror.Message, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return mirror.Message{}, s.err
	}
	if len(s.msgs) == 0 {
		return mirror.Message{Seq: s.last}, nil
	}
	return s.msgs[len(s.msgs)-1], nil
}

// rig is a mirror's database in a bubble.
type rig struct {
	t      *testing.T
	db     *store.DB
	log    *outbox.Log
	stream *stream
	lines  *testkit.Lines
}

// bubble runs a test on a rig in a bubble of its own.
func bubble(t *testing.T, o store.Options, test func(t *testing.T, r *rig)) {
	synctest.Test(t, func(t *testing.T) {
		o.Path, o.Synchronous = filepath.Join(t.TempDir(), "mirror.db"), "NORMAL"
		db, err := dbtemplate.Open(t.Context(), o)
		require.NoError(t, err)
		defer func() { require.NoError(t, db.Close()) }()
		log, err := outbox.OpenMirror(t.Context(), db, logID)
		require.NoError(t, err)
		db.Register(consumer.Checks...)
		r := &rig{t: t, db: db, log: log, stream: newStream(), lines: &testkit.Lines{}}
		r.exec(`CREATE TABLE effects (n INTEGER PRIMARY KEY AUTOINCREMENT, event_id TEXT) STRICT`)
		test(t, r)
		results, err := db.Verify(context.Background())
		require.NoError(t, err)
		for _, c := range results {
			require.True(t, c.OK, "%s: %s", c.Name, c.Detail)
		}
	})
}

func (r *rig) exec(query string, args ...any) {
	r.t.Helper()
	require.NoError(r.t, r.db.Update(context.Background(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(context.Background(), query, args...)
		return err
	}))
}

// event is one of the mirrored log.
func (r *rig) event(position int64, aggregate string, version int64) outbox.Record {
	return outbox.Record{Position: position, EventID: r.db.NewID(), AggregateType: "order", AggregateID: aggregate, AggregateVersion: version,
		Type: "Placed", SchemaVersion: 1, ContentType: "application/json", Payload: fmt.Append(nil, position), RawHeaders: "{}", CreatedAt: time.Now().UTC().Truncate(time.Microsecond)}
}

// events are n of as many aggregates, from a position on.
func (r *rig) events(from int64, n int) (out []outbox.Record) {
	for i := range int64(n) {
		out = append(out, r.event(from+i, fmt.Sprint(from+i), 1))
	}
	return out
}

// mirror runs one; stop ends it and returns what Run did.
func (r *rig) mirror(o mirror.Options) (m *mirror.Mirror, stop func() error) {
	r.t.Helper()
	o.Log, o.Logger = logID, r.lines.Logger()
	m, err := mirror.New(r.db, r.log, r.stream, o)
	require.NoError(r.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- m.Run(ctx) }()
	synctest.Wait()
	return m, func() error {
		cancel()
		return <-ended
	}
}

// run mirrors what the stream holds and returns how that ended.
func (r *rig) run(o mirror.Options) error {
	r.t.Helper()
	r.stream.Restart()
	_, stop := r.mirror(o)
	return stop()
}

// prune takes away all that the mirror's log holds.
func (r *rig) prune() {
	r.t.Helper()
	old, err := r.log.Extents(context.Background(), 0, 100)
	require.NoError(r.t, err)
	require.NoError(r.t, r.db.Update(context.Background(), func(tx *store.Tx) error {
		return r.log.Prune(context.Background(), tx, old, outbox.Needs{NoRelay: true})
	}))
}

// held are the positions in the mirror's log.
func (r *rig) held() (positions []int64) {
	r.t.Helper()
	rows, err := r.log.Read(context.Background(), 0, outbox.Page{})
	require.NoError(r.t, err)
	for _, e := range rows {
		positions = append(positions, e.Position)
	}
	return positions
}

var errDown = errors.New("no answer")
