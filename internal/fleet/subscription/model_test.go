package subscription

import (
	"flag"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/tally"
	"outlog/internal/dev/testkit"
)

var historyCount = flag.Int("histories", testkit.Sized(40, 500), "random histories for each scenario of TestModel")

// TestModel runs the rule through histories that are dense with faults. An oracle that knows what the source has
// published judges the result, and plays the operator who follows the advice at each stop.
func TestModel(t *testing.T) {
	const allFaults = "transit purge prune rebuild limits restore recover subscriber"
	scenarios := []struct {
		faults      string
		neverStop   bool // No event is ever missing, so each stop would be needless.
		neverAccept bool // The source's log has everything, so the advice must close each gap.
	}{
		{faults: "transit subscriber unlimited", neverStop: true},
		{faults: "transit rebuild unlimited", neverStop: true},
		{faults: "rollback unlimited", neverStop: true},
		{faults: "purge subscriber rebuild outages", neverAccept: true},
		{faults: "rebuild prune"},
		{faults: "restore recover"},
		{faults: "rebuild prune limits late"},
		{faults: allFaults},
		{faults: allFaults + " late"},
		{faults: allFaults + " late rollback"},
	}

	seed := testkit.Seed(t)
	totals := map[finding]int{}
	for _, scenario := range scenarios {
		for number := range uint64(*historyCount) {
			for found := range newHistory(seed, number, scenario.faults).run() {
				isFault := slices.Contains([]finding{lost, doubled, disordered, stuck, unsaid}, found)
				if found != sameSequenceStop {
					isFault = isFault || scenario.neverStop || (scenario.neverAccept && found != healedStop)
				}
				require.False(t, isFault, "%s in history %d with %s", found, number, scenario.faults)
				totals[found]++
			}
		}
	}

	require.NotZero(t, totals[trueStop])
	for _, found := range slices.Sorted(maps.Keys(totals)) {
		t.Logf("%6d of %d: %s", totals[found], len(scenarios)**historyCount, found)
	}
}

type finding string

const (
	lost       finding = "an event is lost silently"
	doubled    finding = "an event is stored twice"
	disordered finding = "an aggregate's events are out of order"
	stuck      finding = "accepting does not end a stop"
	unsaid     finding = "following the advice loses or repeats events without saying so"

	healedStop   finding = "stop that the advised rebuild ends"
	trueStop     finding = "stop with missing events"
	newLogStop   finding = "stop at a new log"
	needlessStop finding = "stop without need"

	// A stream has lost its tail, and the cursor's event has got the same sequence again, now after an unread one.
	sameSequenceStop finding = "stop at a reused sequence, which the advised rebuild ends"

	// The manual states these exceptions.
	erasedUnread       finding = "exception: a restore erases unread events from both log and stream"
	historyAfterAccept finding = "exception: earlier history arrives after an accepted gap"
	historyAfterStart  finding = "exception: earlier history arrives after a start that had no tally"
)

// fate is what has become of an event at the subscriber. It is "" while the event is needed.
type fate string

const (
	stored  fate = "stored"
	skipped fate = "skipped" // It is from before the start.
	erased  fate = "erased"  // It is from before the start, and the source had lost it by then.
	givenUp fate = "given up"
)

// modelSubscriber is what a backup of the subscriber contains, with the oracle's notes.
type modelSubscriber struct {
	reading reading
	link    Link
	ids     map[string]bool
	settled map[tally.Tally]bool

	fates       map[string]fate
	hasAccepted bool
	isWarned    bool // that earlier history may arrive
}

func (s *modelSubscriber) hasID(id string) bool         { return s.ids[id] }
func (s *modelSubscriber) isSettled(t tally.Tally) bool { return s.settled[t] }
func (s *modelSubscriber) settle(t tally.Tally)         { s.settled[t] = true }
func (s *modelSubscriber) unsettleAll()                 { clear(s.settled) }

func (s *modelSubscriber) addID(id string) (isNew bool) {
	isNew, s.ids[id] = !s.ids[id], true
	return isNew
}

func (s *modelSubscriber) clone() *modelSubscriber {
	return &modelSubscriber{
		reading:     reading{cursor: s.reading.cursor},
		link:        s.link,
		isWarned:    s.isWarned,
		ids:         maps.Clone(s.ids),
		settled:     maps.Clone(s.settled),
		fates:       maps.Clone(s.fates),
		hasAccepted: s.hasAccepted,
	}
}

type history struct {
	*rand.Rand
	network    *rand.Rand // separate, so that the rule cannot change the history
	faults     string
	source     modelSource
	subscriber *modelSubscriber
	findings   map[finding]bool

	sourceBackup modelDatabase
	erasedEvents []modelEvent // A restored source may derive these again.
	lastNumber   int

	nextSeq     uint64 // of the open reader, or 0
	incarnation int

	startHadNoTally bool
	subscribedAt    int
	wasSetBack      bool // The source was restored or rolled back.
}

func newHistory(seed, number uint64, faults string) *history {
	h := &history{
		Rand:       rand.New(rand.NewPCG(seed, number)),
		network:    rand.New(rand.NewPCG(^seed, number)),
		faults:     faults,
		source:     modelSource{maxAge: 168, maxMessages: unlimited},
		subscriber: &modelSubscriber{ids: map[string]bool{}, settled: map[tally.Tally]bool{}, fates: map[string]fate{}},
		findings:   map[finding]bool{},
	}
	if h.has("unlimited") {
		h.source.maxAge = unlimited
	}
	h.source.newLog()
	h.sourceBackup = h.source.clone()
	return h
}

func (h *history) has(fault string) bool { return strings.Contains(h.faults, fault) }

func (h *history) run() map[finding]bool {
	if h.has("late") {
		for range 70 {
			h.stepSource()
		}
		h.publishAll()
		h.source.now += h.IntN(200) // The stream may be empty.
		h.source.expire()
	}
	h.subscribe([]startCause{atBeginning, atNow}[h.IntN(2)])

	backup, isAway := h.subscriber.clone(), false
	for step := 1; step <= 150; step++ {
		h.stepSource()
		switch n := h.IntN(100); {
		case n < 3 || (isAway != h.has("outages") && n < 10):
			isAway, h.nextSeq = !isAway, 0
		case n >= 96:
			backup = h.subscriber.clone()
		case n == 95 && h.has("subscriber"):
			h.subscriber, h.nextSeq = backup.clone(), 0
		case n < 60 && !isAway:
			h.read(1+h.IntN(30), h.has("transit"))
		}
		if step%50 == 0 {
			h.audit()
		}
	}
	return h.findings
}

// subscribe makes the first contact, and notes which events the user does not expect.
func (h *history) subscribe(cause startCause) {
	s, fates := &h.source, h.subscriber.fates
	for _, id := range s.ever {
		fates[id] = erased
	}

	h.subscribedAt = s.now
	end := s.end()
	isEarlier := s.isPublished
	h.startHadNoTally = end.isEmpty
	if !end.isEmpty && cause == atBeginning {
		isEarlier, h.startHadNoTally = s.stream[0].isBefore, !s.stream[0].hasTally
		for _, m := range s.stream {
			delete(fates, m.id)
		}
	}
	for number := range isEarlier {
		if isEarlier[number] {
			fates[strconv.Itoa(number)] = skipped
		}
	}

	h.subscriber.reading.begin(h.subscriber, cause, end)
	if cause == atBeginning {
		h.read(unlimited, false)
	}
}

func (h *history) appendEvent(aggregate, delay, refusal int) {
	h.lastNumber++
	h.source.append(modelEvent{
		id:           strconv.Itoa(h.lastNumber),
		number:       h.lastNumber,
		aggregate:    aggregate,
		dueAt:        h.source.now + delay,
		refusedUntil: h.source.now + refusal,
	})
}

// stepSource lets something happen at the source.
func (h *history) stepSource() {
	s := &h.source
	switch n := h.IntN(100); {
	case n < 30:
		h.appendEvent(h.IntN(12), 0, 0)
	case n < 38:
		h.appendEvent(h.IntN(24), []int{1, 5, 30, 240, 500}[h.IntN(5)], 0)
	case n == 38:
		h.appendEvent(h.IntN(12), 0, h.IntN(400))
	case n == 39 && len(s.events) > 0:
		if e := &s.events[h.IntN(len(s.events))]; e.state == waiting && e.published == 0 {
			e.state = cancelled
		}
	case n < 43 && h.has("rollback"):
		s.deploy(!s.isOldVersion)
		h.wasSetBack = true
	case n < 70:
		s.relay()
	case n < 84:
		s.now += h.IntN(60)
		s.expire()
	case n < 87:
		h.sourceBackup = s.clone()
	case n < 92:
		h.deriveErasedEvents()
	default:
		h.injectFault([]string{"purge", "prune", "rebuild", "rebuild", "rebuild", "limits", "restore", "recover"}[n-92])
	}
}

func (h *history) injectFault(fault string) {
	s := &h.source
	switch {
	case !h.has(fault):
	case fault == "purge":
		s.stream = s.stream[h.IntN(len(s.stream)+1):]
	case fault == "prune":
		s.prune(h.IntN(len(s.events) + 1))
	case fault == "rebuild" && h.IntN(3) == 0:
		s.loseTail(1 + h.IntN(4))
	case fault == "rebuild":
		s.rebuild()
	case fault == "limits":
		s.maxAge, s.maxMessages = []int{168, 400, unlimited}[h.IntN(3)], []int{12, unlimited, unlimited}[h.IntN(3)]
		s.rebuild()
	case fault == "restore":
		h.erasedEvents, s.modelDatabase = s.events, h.sourceBackup.clone()
		h.startOtherDatabase()
	case fault == "recover" && h.IntN(3) == 0:
		h.erasedEvents = s.events[h.IntN(len(s.events)+1):]
		s.newLog()
		h.sourceBackup = s.clone()
		h.startOtherDatabase()
	}
}

func (h *history) startOtherDatabase() {
	h.wasSetBack = true
	h.source.deploy(h.source.isOldVersion)
	if h.IntN(2) == 0 {
		h.source.rebuild()
	} else {
		h.source.takeOver()
	}
}

// deriveErasedEvents appends some events again under their old ids, as the handlers of a restored source do.
func (h *history) deriveErasedEvents() {
	for _, e := range h.erasedEvents {
		isInLog := slices.ContainsFunc(h.source.events, func(other modelEvent) bool { return other.id == e.id })
		if e.aggregate%2 == 0 && !isInLog {
			h.source.append(e)
		}
	}
	h.erasedEvents = nil
}

// publishAll lets today's version publish the log, and one more event, because a gap shows only with a message.
func (h *history) publishAll() {
	h.source.deploy(false)
	h.source.drain()
	h.appendEvent(-1, 0, 0)
	h.source.drain()
}

// firstUnread is where broker.Tap opens a reader.
func (h *history) firstUnread() uint64 {
	s, c := &h.source, h.subscriber.reading.cursor
	if m := s.at(c.Seq); m != nil && (c.EventID == "" || c.EventID == m.id) {
		return m.seq + 1
	}
	return s.firstSeq()
}

func (h *history) read(count int, losesMessages bool) {
	s, r := &h.source, &h.subscriber.reading
	for range count {
		if h.nextSeq == 0 || h.incarnation != s.incarnation {
			*r = reading{cursor: r.resume(s.end())}
			h.nextSeq, h.incarnation = h.firstUnread(), s.incarnation
		}
		m := s.at(max(h.nextSeq, s.firstSeq()))
		if m == nil {
			r.reachEnd()
			h.subscriber.link.update(r.cursor, r.heldCount, s.end(), h.now())
			return
		}

		h.nextSeq = m.seq + 1
		if losesMessages && h.network.IntN(12) == 0 {
			h.nextSeq = 0
			continue
		}
		switch r.judge(h.subscriber, m.summary()) {
		case take:
			h.judgeStored(m)
		case reread:
			h.nextSeq = h.firstUnread()
			r.restart()
		}
	}
	if count == unlimited {
		h.findings[stuck] = true
	}
}

func (h *history) judgeStored(m *modelMessage) {
	fates := h.subscriber.fates
	switch fate := fates[m.id]; {
	case fate == skipped && h.subscriber.hasAccepted && !h.subscriber.isWarned:
		h.findings[unsaid] = true
	case fate == givenUp, fate == skipped && h.subscriber.hasAccepted:
		h.findings[historyAfterAccept] = true
	case fate == skipped && h.startHadNoTally:
		h.findings[historyAfterStart] = true
	case fate == skipped, fate == stored:
		h.findings[doubled] = true
	case fate == "" && m.follows != "" && fates[m.follows] == "":
		h.findings[disordered] = true
	}
	fates[m.id] = stored
}

// audit lets both sides come to rest, follows the advice at each stop, and then looks for lost events.
func (h *history) audit() {
	h.publishAll()
	for range 20 {
		if h.read(unlimited, false); h.subscriber.reading.Stop == (stop{}) {
			h.findLosses()
			return
		}
		h.followAdvice()
	}
	h.findings[stuck] = true
}

func (h *history) findLosses() {
	isAvailable := map[string]bool{}
	for _, e := range h.source.events {
		isAvailable[e.id] = e.state == published
	}
	for _, m := range h.source.stream {
		isAvailable[m.id] = true
	}

	for _, id := range h.source.ever {
		switch {
		case h.subscriber.fates[id] != "":
		case isAvailable[id]:
			h.findings[lost] = true
		default:
			h.findings[erasedUnread] = true
		}
	}
}

// acceptStop gives up the needed events that the stream no longer has in their place.
func (h *history) acceptStop() {
	s, subscriber := &h.source, h.subscriber
	kind := needlessStop
	if subscriber.reading.Stop.State == OtherLog {
		kind = newLogStop
	}

	unread := s.stream[h.firstUnread()-s.firstSeq():]
	for _, id := range s.ever {
		number, _ := strconv.Atoi(id)
		isAhead := slices.ContainsFunc(unread, func(m modelMessage) bool { return m.id == id })
		if subscriber.fates[id] == "" && (!isAhead || unread[0].isBefore[number]) {
			subscriber.fates[id], kind = givenUp, trueStop
		}
	}

	h.findings[kind] = true
	subscriber.hasAccepted, h.nextSeq = true, 0
	before := h.status()
	subscriber.reading.accept(0)
	h.read(unlimited, false)

	after := h.status()
	if kind == trueStop && after.GivenUp == before.GivenUp && after.UncountedGaps == before.UncountedGaps {
		h.findings[unsaid] = true
	}
}
