package health

import (
	"fmt"
	"slices"
	"time"

	"outlog/internal/maintenance/health/rules"
)

// Kind is a row of the catalogue.
type Kind struct {
	name, symptom string
	cause         rules.Cause

	noteAtFirst bool // until its cause shows it is a note; otherwise it is left out
	mild        bool // its Severity is Warning at any level
	routine     bool // a correct first start has it, so it is not logged as trouble
	hung        bool // outlog itself makes no progress, so a restart may help
}

// catalogue has all kinds, in the order of their definition.
var catalogue []*Kind

// wording defines words for a cause.
func wording(name, symptom string, cause rules.Cause, traits ...func(*Kind)) *Kind {
	k := &Kind{name: name, symptom: symptom, cause: cause}
	for _, trait := range traits {
		trait(k)
	}
	catalogue = append(catalogue, k)
	return k
}

// fault defines a cause that opens an incident. Unless a trait names a topic, that is its symptom.
func fault(name, symptom string, level Level, traits ...func(*Kind)) *Kind {
	return wording(name, symptom, rules.Cause{Name: name, Topic: rules.Topic(symptom), Level: rules.Level(level)}, traits...)
}

// finding defines something that is only shown, and opens no incident.
func finding(name, symptom string, level Level, traits ...func(*Kind)) *Kind {
	return wording(name, symptom, rules.Cause{Name: name, Level: rules.Level(level)}, traits...)
}

// note defines a finding that needs no attention.
func note(name, symptom string, traits ...func(*Kind)) *Kind {
	return finding(name, symptom, OK, traits...)
}

func flow(k *Kind)        { k.cause.Topic = rules.Flow }
func room(k *Kind)        { k.cause.Topic = rules.Room }
func needsProof(k *Kind)  { k.cause.Proof = true }
func noteAtFirst(k *Kind) { k.noteAtFirst = true }
func mild(k *Kind)        { k.mild = true }
func routine(k *Kind)     { k.routine = true }
func hung(k *Kind)        { k.hung = true }

func after(d time.Duration) func(*Kind) { return func(k *Kind) { k.cause.After = d } }

// Of returns a reason of this kind. Its date is that of the first check that finds it.
func (k *Kind) Of(component, detail, advice string) Reason {
	return k.OfSince(component, time.Time{}, detail, advice)
}

// OfSince returns a reason of this kind whose beginning is known.
func (k *Kind) OfSince(component string, since time.Time, detail, advice string) Reason {
	r := Reason{Component: component, Symptom: k.symptom, Since: timeOrNil(since), Detail: detail, Advice: advice, kind: k}
	return r.at(Level(k.cause.Level))
}

// Is reports whether a reason has this kind.
func (k *Kind) Is(r Reason) bool { return r.kind == k }

// at returns the reason with the fields that stand for a level.
func (r Reason) at(level Level) Reason {
	r.Severity = Problem
	if level == OK || r.kind.mild {
		r.Severity = Warning
	}
	r.NotReady = level == Critical
	r.Lasting = level == Degraded && r.kind.mild
	return r
}

// cause returns what the rules make of a reason. That of another program is a fault at its own level.
func (r Reason) cause() rules.Cause {
	if r.kind != nil {
		return r.kind.cause
	}
	return rules.Cause{Name: fmt.Sprint(r.Symptom, " ", r.Level()), Topic: rules.Topic(r.Symptom), Level: rules.Level(r.Level())}
}

// timer returns the key of the reason's timer.
func (r Reason) timer() rules.Key { return rules.Key{Stage: r.Component, Name: r.cause().Name} }

// incident returns the key of the incident that the reason belongs to.
func (r Reason) incident() rules.Key {
	return rules.Key{Stage: r.Component, Name: string(r.cause().Topic)}
}

// KindNames returns the name of each reason's kind, or "". The JSON of a reason lacks it.
func KindNames(list []Reason) []string {
	names := make([]string, len(list))
	for i, r := range list {
		if r.kind != nil {
			names[i] = r.kind.name
		}
	}
	return names
}

// SetKinds gives reasons that were read from JSON the kinds of KindNames. An older service sends no names.
func SetKinds(list []Reason, names []string) {
	for i := range min(len(list), len(names)) {
		if at := slices.IndexFunc(catalogue, func(k *Kind) bool { return k.name == names[i] }); at >= 0 {
			list[i].kind = catalogue[at]
		}
	}
}

// FromSentence returns the reason for a sentence of the first release, whose service says nothing
// else about trouble that stops events.
func FromSentence(component, detail string) Reason {
	kinds := map[string]*Kind{DatabaseStage: WritesFail, DiskStage: BudgetSpent, LinkStage: CollectingFails,
		BrokerStage: BrokerDown, RelayStage: RelayBlocked, MirrorStage: RelayBlocked, StreamStage: RelayBlocked}
	kind, known := kinds[component]
	if !known {
		kind = ReceiverFails
	}
	return kind.Of(component, detail, "look at the service's log")
}

// RenewalOverdue reports whether something that is valid from one time to another is in its last
// week, or in the last tenth of its life if that is shorter. from is zero if it is not known.
func RenewalOverdue(from, to, now time.Time) bool {
	return to.Sub(now) < min(7*24*time.Hour, to.Sub(from)/10)
}
