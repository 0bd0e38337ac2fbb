package health

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/human"
)

// An incident is trouble of one component that needs attention, from its beginning until its cause
// has ended. A reason only describes one moment: it also disappears at a pause, at a restart, or
// when a worker takes an event and dies.
//
//   - An incident opens when its trouble has lasted for troubleLasts.
//   - A source opens none while the log takes no events, because that is one outage. Nor does it for
//     WellLasts afterwards, because it reports the log's error until its next attempt.
//   - A stall ends only after a delivery. It includes the time that the target then needs to catch up.
//   - Failing or late deliveries do not end while their target is stalled, paused or postponed. If they
//     become dead, they end only after a delivery.
//   - Dead events end when they are delivered or discarded, and not when a person retries them.
//   - None of these ends while its target is not running, unless a person removes the target from the log.
//     That state needs attention, but opens no second incident.
//   - Any other incident ends with its reason, but not while the database is in trouble or just after a
//     start, because reasons may then be missing.

const (
	troubleLasts = 10 * time.Second
	// WellLasts is how long trouble must stay away to count as gone: for an all-clear, and after a start.
	WellLasts = time.Minute
)

// The kinds of incident that cover several symptoms of a target.
const (
	Stall = "stall"
	late  = "late"
)

// Key identifies what an incident is about. At most one with each key is open.
type Key struct {
	Component string `json:"component"`
	Kind      string `json:"kind"` // Stall, late, or a symptom
	Level     Level  `json:"level"`
}

// Key returns the key of the incident that a reason belongs to.
func (r Reason) Key() Key {
	k := Key{r.Component, r.Symptom, r.Level()}
	if strings.HasPrefix(r.Component, consumerPrefix) && slices.Contains([]string{Still, Gone, NoWorker, Hanging, Retried, Behind}, r.Symptom) {
		if k.Kind = late; r.NotReady {
			k.Kind = Stall
		}
	}
	return k
}

// Consumer returns the name of the target or consumer that the key is about, if it is about one.
func (k Key) Consumer() (name string, ok bool) { return strings.CutPrefix(k.Component, consumerPrefix) }

// awaitsDelivery reports whether the key is about a target that is stalled, failing or late, or whose
// dead events are being retried.
func (k Key) awaitsDelivery(target Progress) bool {
	return k.Kind == Stall || k.Kind == late || k.Kind == Dead && target.redriven
}

// Incident is an open incident.
type Incident struct {
	Key
	Since  time.Time
	Detail string // of the reason with which it opened, without an aggregate id
	// Present says that the last check has found its reason.
	Present bool
	// Acknowledged says that a person has paused the target, or a worker has postponed its oldest event.
	Acknowledged bool
	// Restored says that it comes from the history, and that its reason may not have shown yet after the start.
	Restored bool
	// Notified says that an earlier process has sent an alarm for it.
	Notified bool

	success time.Time // the target's last delivery when it opened; of a stall, the last one while it was stalled
}

// Progress is what ends or acknowledges the incidents of a target.
type Progress struct {
	Success      time.Time // its last delivery
	Acknowledged bool

	stopped  bool // the log keeps events for it, but it is not running
	redriven bool // events that were dead may be waiting for their delivery
}

// Change is the beginning or the end of an incident, for the history.
type Change struct {
	Incident
	Ended time.Time // zero for a beginning
}

// Incidents follows incidents through a node's checks. It reads no clock and no database.
type Incidents struct {
	open    map[Key]*Incident
	pending map[Key]sighting // trouble that has not lasted long enough
	started time.Time
	refused time.Time // the last check at which the log took no events
}

type sighting struct{ first, last time.Time }

// NewIncidents resumes at a start with the incidents that were open.
func NewIncidents(now time.Time, open []Incident) *Incidents {
	t := &Incidents{open: map[Key]*Incident{}, pending: map[Key]sighting{}, started: now}
	for _, i := range open {
		i.success, i.Restored = i.Since, true
		t.open[i.Key] = &i
	}
	return t
}

// Open returns the open incidents, the oldest first.
func (t *Incidents) Open() (list []Incident) {
	for _, i := range t.open {
		list = append(list, *i)
	}
	slices.SortFunc(list, func(a, b Incident) int {
		return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.Component, b.Component), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Level, b.Level))
	})
	return list
}

// Update takes the dated reasons of a check, and the progress of each target by its component.
func (t *Incidents) Update(now time.Time, list []Reason, targets map[string]Progress) (changes []Change) {
	found, blind, refuses := map[Key]Reason{}, false, false
	for _, r := range slices.Backward(Urgent(list)) {
		found[r.Key()] = r
		blind = blind || r.NotReady && slices.Contains([]string{NoWrites, Full, Busy, Holding, Replaced, ReadOnly}, r.Symptom)
		refuses = refuses || blind || r.NotReady && r.Symptom == Filling
	}
	if refuses {
		t.refused = now
	}
	for _, before := range t.Open() {
		i := t.open[before.Key]
		target, runs := targets[i.Component]
		_, i.Present = found[i.Key]
		_, hasDead := found[Key{i.Component, Dead, Degraded}]
		i.Restored = i.Restored && !i.Present && now.Sub(t.started) < WellLasts
		i.Acknowledged = target.Acknowledged && i.awaitsDelivery(target)
		switch {
		case target.stopped && i.awaitsDelivery(target):
		case i.Kind == Stall && runs && !t.stallEnds(i, found, target):
		case i.Kind == Stall && runs:
			changes = append(changes, t.end(i, now, found))
		case i.Present, blind && i.Component != "database" && i.Component != "disk", i.Restored:
		case i.Kind == late && (i.Acknowledged || t.stalls(i.Component, found)):
		case i.Kind == late && hasDead && !target.Success.After(i.success):
		case i.Kind == Dead && target.redriven:
		default:
			changes = append(changes, t.end(i, now, found))
		}
	}
	maps.DeleteFunc(t.pending, func(_ Key, s sighting) bool { return now.Sub(s.last) >= WellLasts })
	for _, r := range Urgent(list) {
		k := r.Key()
		if t.open[k] != nil || k.Kind == Unproven || k.Kind == late && t.stalls(k.Component, found) || now.Sub(t.refused) < WellLasts && isSource(k.Component) {
			continue
		}
		first := cmp.Or(t.pending[k].first, *r.Since)
		if t.pending[k] = (sighting{first, now}); now.Sub(first) >= troubleLasts {
			delete(t.pending, k)
			t.open[k] = &Incident{Key: k, Since: first, Detail: cmp.Or(r.anonymous, r.Detail), Present: true, success: targets[k.Component].Success}
			changes = append(changes, Change{Incident: *t.open[k]})
		}
	}
	return changes
}

// isSource reports whether a component brings events into the log.
func isSource(component string) bool {
	return strings.HasPrefix(component, "source") || strings.HasPrefix(component, "table ")
}

// stallEnds reports whether a stalled target has delivered an event, and has caught up or stalled again.
func (t *Incidents) stallEnds(i *Incident, found map[Key]Reason, target Progress) bool {
	if r, stalled := found[i.Key]; stalled {
		if target.Success.After(i.success) && !r.Since.Before(target.Success) {
			return true
		}
		i.success = target.Success // an attempt that began before a 410 proves nothing
		return false
	}
	catchUp := Key{i.Component, late, Degraded}
	_, isLate := found[catchUp]
	return target.Success.After(i.success) && (!isLate || t.open[catchUp] != nil)
}

func (t *Incidents) stalls(component string, found map[Key]Reason) bool {
	k := Key{component, Stall, Critical}
	_, is := found[k]
	return is || t.open[k] != nil
}

// end closes an incident. One that has come back already ended when it did so.
func (t *Incidents) end(i *Incident, now time.Time, found map[Key]Reason) Change {
	delete(t.open, i.Key)
	if r, again := found[i.Key]; again {
		now = *r.Since
	}
	return Change{*i, now}
}

// Unproven returns a warning for each stall or dead event whose incident is open although the reasons
// show nothing of it, and for each target that has stopped running during an incident. The latter
// needs attention unless it is acknowledged, because no delivery can end it.
func (t *Incidents) Unproven(now time.Time, list []Reason, targets map[string]Progress) (more []Reason) {
	for _, i := range t.Open() {
		target, runs := targets[i.Component]
		name, _ := i.Consumer()
		if target.stopped && i.awaitsDelivery(target) {
			more = append(more, Reason{Component: i.Component, Symptom: Unproven, Severity: Warning, Lasting: !target.Acknowledged, Since: timeOrNil(i.Since),
				Detail: name + " is not running, and has not recovered from the trouble that began at " + clock(i.Since, now),
				Advice: "configure it again, or give up its events with `outlog targets remove " + human.Word(name) + "`"})
			continue
		}
		if i.Kind == Dead && target.redriven && !slices.ContainsFunc(list, func(r Reason) bool { return r.Key() == i.Key }) {
			more = append(more, Reason{Component: i.Component, Symptom: Unproven, Severity: Warning, Since: timeOrNil(i.Since),
				Detail: name + " has not yet accepted a dead event that was retried", Advice: "the incident ends when that event is delivered or discarded"})
		}
		if i.Kind != Stall || !runs || target.Success.After(i.success) || reasons(list).stops(i.Component) {
			continue
		}
		r := Reason{Component: i.Component, Symptom: Unproven, Severity: Warning, Since: timeOrNil(i.Since),
			Detail: name + " has received nothing since it stalled at " + clock(i.Since, now), Advice: "the incident ends with its next delivery"}
		if target.Acknowledged {
			r.Detail += "; the incident is acknowledged"
		}
		more = append(more, r)
	}
	return more
}
