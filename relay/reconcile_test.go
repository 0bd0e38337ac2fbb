package relay

import (
	"context"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/outbox"
	"outlog/store"
)

// places are the positions of the events that messages carry.
var places = map[string]int64{"C": 3, "D": 4, "G": 7, "H": 8, "I": 11, "K": 13}

func message(log, id string) *Message {
	return &Message{LogID: log, Record: outbox.Record{EventID: id, Position: places[id]}}
}

// row is an event of a log that holds those of places.
func row(position int64, id string) entry {
	return entry{Record: outbox.Record{Position: position, EventID: id}, after: map[int64]int64{8: 7, 11: 8, 13: 11}[position]}
}

// after is a row before which another was passed over.
func after(position int64, id string) entry {
	return entry{Record: outbox.Record{Position: position, EventID: id}, after: position - 1}
}

func pub(first, last int64, firstSeq, lastSeq uint64) publication {
	return publication{firstPosition: first, lastPosition: last, firstSeq: firstSeq, lastSeq: lastSeq}
}

// TestReconcileTable walks through every way in which stream and cursor can relate
// to each other.
func TestReconcileTable(t *testing.T) {
	at := Cursor{Position: 7, EventID: "G", StreamSeq: 5, EventPosition: 7}
	tail := func(first, last uint64) Tail {
		return Tail{Exists: true, FirstSeq: first, LastSeq: last, Msgs: last + 1 - first}
	}
	damaged := func(first, last, msgs uint64) Tail {
		return Tail{Exists: true, FirstSeq: first, LastSeq: last, Msgs: msgs}
	}
	for _, tc := range []struct {
		name string
		o    observed
		want plan
	}{
		{"first start", observed{}, plan{action: rebuild, firstSeq: 1}},
		{"fresh log, empty stream", observed{tail: tail(1, 0)}, plan{action: goOn}},
		{"equal", observed{cursor: at, tail: tail(1, 5), last: message("L", "G"), highest: 5}, plan{action: goOn, progress: progress{cursor: at}}},
		{"equal, expired", observed{cursor: at, tail: tail(6, 5), highest: 5}, plan{action: goOn, progress: progress{cursor: at}}},
		{"equal, unreadable", observed{cursor: at, tail: tail(2, 5), highest: 5}, plan{action: rebuild, firstSeq: 5 + seqMargin}},
		{"equal, with a hole", observed{cursor: at, tail: damaged(1, 5, 3), last: message("L", "G"), highest: 5}, plan{action: rebuild, firstSeq: 5 + seqMargin}},
		{"ahead, with a hole before the cursor", observed{cursor: at, tail: damaged(1, 6, 5), highest: 5,
			beyond: []*Message{message("L", "H")}, next: []entry{row(8, "H")}},
			plan{action: rebuild, firstSeq: 6 + seqMargin}},
		{"behind, with a hole", observed{cursor: at, tail: damaged(1, 3, 2), highest: 5, last: message("L", "C"), atEnd: &Cursor{3, "C", 3, 3}},
			plan{action: rebuild, firstSeq: 5 + seqMargin}},
		{"equal, other event", observed{cursor: at, tail: tail(1, 5), last: message("L", "X"), highest: 5}, plan{action: rebuild, firstSeq: 5 + seqMargin}},
		{"equal, other log", observed{cursor: at, tail: tail(1, 5), last: message("M", "G"), highest: 5}, plan{action: rebuild, firstSeq: 5 + seqMargin}},
		{"equal, foreign", observed{cursor: at, tail: tail(1, 5), last: message("", ""), highest: 5}, plan{action: rebuild, firstSeq: 5 + seqMargin}},
		{"gone", observed{cursor: at, highest: 9}, plan{action: rebuild, firstSeq: 9 + seqMargin}},
		{"ahead by log rows", observed{cursor: at, tail: tail(1, 7), highest: 5,
			beyond: []*Message{message("L", "H"), message("L", "I")}, next: []entry{row(8, "H"), row(11, "I")}},
			plan{action: advance, progress: progress{cursor: Cursor{11, "I", 7, 11}, pubs: []publication{pub(8, 11, 6, 7)}}}},
		{"ahead by a ghost", observed{cursor: at, tail: tail(1, 7), highest: 5,
			beyond: []*Message{message("L", "H"), message("L", "?")}, next: []entry{row(8, "H"), row(11, "I")}},
			plan{action: rebuild, firstSeq: 7 + seqMargin}},
		{"ahead of the whole log", observed{cursor: at, tail: tail(1, 7), highest: 5,
			beyond: []*Message{message("L", "H"), message("L", "I")}, next: []entry{row(8, "H")}},
			plan{action: rebuild, firstSeq: 7 + seqMargin}},
		{"ahead by a foreign message", observed{cursor: at, tail: tail(1, 6), highest: 5,
			beyond: []*Message{message("", "")}, next: []entry{row(8, "H")}},
			plan{action: rebuild, firstSeq: 6 + seqMargin}},
		{"ahead with a hole", observed{cursor: at, tail: tail(1, 6), highest: 5, beyond: []*Message{nil}, next: []entry{row(8, "H")}},
			plan{action: rebuild, firstSeq: 6 + seqMargin}},
		{"ahead, the limits have dropped the first", observed{cursor: at, tail: tail(8, 8), highest: 5,
			beyond: []*Message{nil, nil, message("L", "K")}, next: []entry{row(8, "H"), row(11, "I"), row(13, "K")}},
			plan{action: advance, progress: progress{cursor: Cursor{13, "K", 8, 13}, pubs: []publication{pub(8, 13, 6, 8)}}}},
		{"ahead, the limits have dropped others", observed{cursor: at, tail: tail(8, 8), highest: 5,
			beyond: []*Message{nil, nil, message("L", "I")}, next: []entry{row(8, "H"), row(11, "I"), row(13, "K")}},
			plan{action: rebuild, firstSeq: 8 + seqMargin}},
		{"ahead, the limits have dropped all", observed{cursor: at, tail: tail(8, 7), highest: 5,
			beyond: []*Message{nil, nil}, next: []entry{row(8, "H"), row(11, "I")}},
			plan{action: rebuild, firstSeq: 7 + seqMargin}},
		{"equal, what came last was parked before", observed{cursor: Cursor{Position: 7, EventID: "D", StreamSeq: 5}, tail: tail(1, 5), last: message("L", "D"), highest: 5},
			plan{action: goOn, progress: progress{cursor: Cursor{7, "D", 5, 4}}}},
		{"ahead, one was passed over", observed{cursor: at, tail: tail(1, 7), highest: 5,
			beyond: []*Message{message("L", "H"), message("L", "I")}, next: []entry{row(8, "H"), after(11, "I")}},
			plan{action: advance, progress: progress{cursor: Cursor{11, "I", 7, 11}, pubs: []publication{pub(8, 8, 6, 6), pub(11, 11, 7, 7)}}}},
		{"ahead by a parked one", observed{cursor: at, tail: tail(1, 6), highest: 5,
			beyond: []*Message{message("L", "D")}, next: []entry{row(8, "H")}, parked: map[string]int64{"D": 4}},
			plan{action: advance, progress: progress{cursor: Cursor{7, "D", 6, 4}, pubs: []publication{pub(4, 4, 6, 6)}, late: []string{"D"}}}},
		{"ahead by a parked one in between", observed{cursor: at, tail: tail(1, 9), highest: 5,
			beyond: []*Message{message("L", "H"), message("L", "D"), message("L", "I"), message("L", "K")},
			next:   []entry{row(8, "H"), row(11, "I"), row(13, "K")}, parked: map[string]int64{"D": 4}},
			plan{action: advance, progress: progress{cursor: Cursor{13, "K", 9, 13}, late: []string{"D"},
				pubs: []publication{pub(8, 8, 6, 6), pub(4, 4, 7, 7), pub(11, 13, 8, 9)}}}},
		{"ahead by a parked one that the cursor had passed", observed{cursor: at, tail: tail(1, 8), highest: 5,
			beyond: []*Message{message("L", "H"), message("L", "I"), message("L", "K")},
			next:   []entry{row(8, "H"), row(11, "I")}, parked: map[string]int64{"K": 13}},
			plan{action: advance, progress: progress{cursor: Cursor{13, "K", 8, 13}, late: []string{"K"},
				pubs: []publication{pub(8, 11, 6, 7), pub(13, 13, 8, 8)}}}},
		{"ahead by a parked one that nothing can have passed", observed{cursor: at, tail: tail(1, 6), highest: 5,
			beyond: []*Message{message("L", "K")}, next: []entry{row(8, "H")}, parked: map[string]int64{"K": 13}},
			plan{action: rebuild, firstSeq: 6 + seqMargin}},
		{"ahead by a parked one twice", observed{cursor: at, tail: tail(1, 7), highest: 5,
			beyond: []*Message{message("L", "D"), message("L", "D")}, next: []entry{row(8, "H")}, parked: map[string]int64{"D": 4}},
			plan{action: rebuild, firstSeq: 7 + seqMargin}},
		{"ahead by a parked one of another log", observed{cursor: at, tail: tail(1, 6), highest: 5,
			beyond: []*Message{message("M", "D")}, next: []entry{row(8, "H")}, parked: map[string]int64{"D": 4}},
			plan{action: rebuild, firstSeq: 6 + seqMargin}},
		{"behind", observed{cursor: at, tail: tail(1, 3), highest: 5, last: message("L", "C"), atEnd: &Cursor{3, "C", 3, 3}},
			plan{action: rewind, progress: progress{cursor: Cursor{3, "C", 3, 3}}}},
		{"behind, expired", observed{cursor: at, tail: tail(4, 3), highest: 5, atEnd: &Cursor{3, "C", 3, 3}},
			plan{action: rewind, progress: progress{cursor: Cursor{3, "C", 3, 3}}}},
		{"behind, unreadable", observed{cursor: at, tail: tail(1, 3), highest: 5, atEnd: &Cursor{3, "C", 3, 3}},
			plan{action: rebuild, firstSeq: 5 + seqMargin}},
		{"behind, other event", observed{cursor: at, tail: tail(1, 3), highest: 5, last: message("L", "X"), atEnd: &Cursor{3, "C", 3, 3}},
			plan{action: rebuild, firstSeq: 5 + seqMargin}},
		{"behind, unknown", observed{cursor: at, tail: tail(1, 3), highest: 5, last: message("L", "C")},
			plan{action: rebuild, firstSeq: 5 + seqMargin}},
		{"emptied and recreated by another client", observed{cursor: at, tail: tail(1, 0), highest: 5}, plan{action: rebuild, firstSeq: 5 + seqMargin}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			tc.o.logID = "L"
			got := reconcile(tc.o)
			if got.action != goOn {
				require.NotEmpty(t, got.reason)
			}
			got.reason = ""
			require.Equal(t, tc.want, got)
		})
	}
}

// full is a stream that holds these messages.
type full struct {
	Publisher
	msgs []Message
}

func (s full) Tail(context.Context) (Tail, error) {
	return Tail{Exists: true, FirstSeq: 1, LastSeq: uint64(len(s.msgs)), Msgs: uint64(len(s.msgs))}, nil
}

func (s full) Get(_ context.Context, seq uint64) (Message, error) { return s.msgs[seq-1], nil }

// TestObserveKeepsNoPayloads: how much was published just before a crash is bounded by
// events, not by bytes, and may not fit into memory.
func TestObserveKeepsNoPayloads(t *testing.T) {
	db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "outlog.db")})
	require.NoError(t, err)
	defer db.Close()
	log, err := outbox.Open(t.Context(), db)
	require.NoError(t, err)
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
		for range 3 {
			if _, err := log.Append(t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: "a", Type: "Placed", Data: strings.Repeat("x", 2<<10)}); err != nil {
				return err
			}
		}
		return nil
	}))
	rows, err := log.Read(t.Context(), 0, outbox.Page{})
	require.NoError(t, err)
	var s full
	for _, e := range rows {
		s.msgs = append(s.msgs, Message{LogID: log.ID(), Record: e})
	}
	r, err := New(db, log, s, Options{WindowBytes: 1 << 10})
	require.NoError(t, err)
	o, err := r.observe(t.Context(), Cursor{})
	require.NoError(t, err)
	require.Equal(t, Cursor{Position: 3, EventID: rows[2].EventID, StreamSeq: 3, EventPosition: 3}, reconcile(o).cursor)
	for i := range rows {
		require.Empty(t, o.next[i].Payload)
		require.Empty(t, o.beyond[i].Record.Payload)
	}
}
