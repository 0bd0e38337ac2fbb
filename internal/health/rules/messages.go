package rules

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// MessageKind says why a message is sent. It is the value of the key `kind` in a notification.
type MessageKind string

// The kinds of messages.
const (
	Alarm    MessageKind = "alarm"     // An incident has opened, or has come back.
	Flapping MessageKind = "flapping"  // An incident keeps coming back.
	Worse    MessageKind = "worse"     // An incident's level has risen, or it affects ten times as many events, or another tenant.
	Reminder MessageKind = "reminder"  // An incident continues, or a pause holds events back.
	Update   MessageKind = "update"    // An incident has ended or fallen, and others remain.
	AllClear MessageKind = "all-clear" // All incidents have ended.
)

// remindAfter is how long an incident of each level may continue without a message.
var remindAfter = map[Level]time.Duration{Degraded: 24 * time.Hour, Critical: 4 * time.Hour}

// Message describes how the incidents have changed since they were last reported.
type Message struct {
	// Kind is empty if no message is due.
	Kind MessageKind
	// News has the incidents that have opened or become worse.
	News []Key
	// Improved has the incidents that have ended or fallen to a lower level.
	Improved []Key
	// Paused has the timers of PausedWithBacklog that a reminder is about.
	Paused []Key

	// notified becomes State.Notified once the message has been sent.
	notified map[Key]Incident
}

// DueMessage returns the notification that should be sent now, or the zero Message if none is due.
// New or worse incidents come first, then recoveries, and then reminders.
func (s State) DueMessage() Message {
	unreported := s.unreportedIncidents()
	if len(unreported) > 0 && s.UnreportedFor < ConfirmTime && s.isIncidentImminent() {
		return Message{} // Another incident is about to open. Wait, so that one message reports both.
	}

	message := Message{News: SortedKeys(unreported), Improved: s.improvedIncidents()}
	message.notified = s.notifiedAfter(slices.Concat(message.News, message.Improved))

	// s.Notified may have a placeholder with the level OK, which only asks for an all-clear.
	wasRealIncident := func(key Key) bool { return s.Notified[key].Level > OK }

	switch {
	case len(unreported) > 0:
		// The alphabetical order of Alarm, Flapping and Worse is also their precedence.
		message.Kind = slices.Min(slices.Collect(maps.Values(unreported)))
	case len(message.Improved) > 0 && len(message.notified) == 0 && s.isHealthy():
		message.Kind = AllClear
	case slices.ContainsFunc(message.Improved, wasRealIncident) && s.hasOngoingIncident(message.notified):
		message.Kind = Update
	case s.needsReminder(message.notified):
		message.Kind = Reminder
	default:
		return s.pauseReminder()
	}
	return message
}

// notifiedAfter returns the open incidents as the recipient will know them after a message about
// the reported ones. s.Notified has them as the recipient knows them now.
func (s State) notifiedAfter(reported []Key) map[Key]Incident {
	notified := map[Key]Incident{}
	maps.Copy(notified, s.Notified)

	for _, key := range reported {
		if incident := s.incidentToReport(key); incident.Open {
			notified[key] = incident
		} else {
			delete(notified, key)
		}
	}
	return notified
}

// pauseReminder returns a reminder of the pauses that have held events back for a day, or the zero
// Message if there are none. It leaves out stages that already have a critical incident.
func (s State) pauseReminder() Message {
	longPauses := map[Key]bool{}
	for key, timer := range s.Timers {
		if timer.Cause == PausedWithBacklog && timer.IsVisible() && !s.isFlowCritical(key.Stage) {
			longPauses[key] = true
		}
	}

	if len(longPauses) == 0 {
		return Message{}
	}
	return Message{Kind: Reminder, Paused: SortedKeys(longPauses), notified: s.Notified}
}

// isFlowCritical reports whether a stage's flow incident is critical. That suppresses the messages
// about the stage's other problems.
func (s State) isFlowCritical(stage string) bool {
	return s.incidentToReport(IncidentKey(stage, FlowTopic)).Level == Critical
}

// AfterMessage returns the state once a message has been sent.
func (s State) AfterMessage(message Message) State {
	s.Notified = message.notified

	// The timers of the reported pauses restart, so that the next reminder follows a day later.
	s.Timers = maps.Clone(s.Timers)
	for _, key := range message.Paused {
		delete(s.Timers, key)
	}

	s.SinceLastMessage, s.UnreportedFor = 0, 0
	return s
}

// unreportedIncidents returns the incidents that have opened or become worse since they were last reported, each
// with the kind of message that it needs.
func (s State) unreportedIncidents() map[Key]MessageKind {
	unreported := map[Key]MessageKind{}
	for key := range s.Incidents {
		if kind := s.neededMessageKind(key); kind != "" {
			unreported[key] = kind
		}
	}
	return unreported
}

// incidentToReport returns an incident as a message would describe it. An incident stays critical
// while its stage catches up, which spares the recipient of its alarm further messages. If that
// alarm was never sent, the incident counts as degraded, so that the remaining problems are reported.
func (s State) incidentToReport(key Key) Incident {
	incident := s.Incidents[key]
	isCatchingUp := incident.Level == Critical && !incident.CausePresent
	if !isCatchingUp || s.Notified[key].Level == Critical {
		return incident
	}

	incident.Level = Degraded
	incident.Serial = 0 // as after any fall
	if timer := s.worstCauses(s.Timers)[key]; timer != nil && timer.timeUntilConfirmed() <= 0 {
		incident.Cause = timer.Cause.Name
		incident.CausePresent = true
	}
	return incident
}

// neededMessageKind returns the kind of notification that an incident needs because it is new, worse or
// back again. It returns "" if it needs none.
func (s State) neededMessageKind(key Key) MessageKind {
	incident := s.incidentToReport(key)

	// While no events get through a stage, its other problems are not reported.
	isSuppressed := key.topic() != FlowTopic && s.isFlowCritical(key.Stage)
	if !incident.CausePresent || isSuppressed {
		return ""
	}

	lastReport, wasNotified := s.Notified[key]
	hasMoreEvents := lastReport.Level == Degraded &&
		(hasMultiplied(incident.Count, lastReport.Count) || hasMultiplied(incident.Late, lastReport.Late))
	hasAnotherTenant := lastReport.Level == Degraded && incident.NewestBrokenTenant > lastReport.NewestBrokenTenant
	isWorse := incident.Level > lastReport.Level || hasMoreEvents || hasAnotherTenant
	hasNotRisenAgain := incident.Serial == lastReport.Serial
	isSameOrBetter := hasNotRisenAgain || incident.Level < lastReport.Level

	switch {
	case incident.isFlapping() && !lastReport.isFlapping():
		return Flapping
	case wasNotified && isWorse:
		return Worse
	case wasNotified && isSameOrBetter:
		return ""
	case incident.isFlapping() && !s.hasRelapseLasted(key):
		return "" // The recipient knows that it comes and goes.
	}
	return Alarm
}

// hasMultiplied reports whether a count has grown by the factor ManyFailures. A previous count of 0
// is treated as 1.
func hasMultiplied(count, previous int64) bool { return count >= ManyFailures*max(1, previous) }

// WithLoweredCounts returns a copy of notified, the incidents as they were last reported, in which
// each count of events is lowered to the current one. An incident is reported again when its count
// grows tenfold. If 50 dead events were reported and 2 are left, that then happens at 20, not 500.
func (s State) WithLoweredCounts(notified map[Key]Incident) map[Key]Incident {
	lowered := maps.Clone(notified)
	for key, lastReport := range notified {
		if incident := s.Incidents[key]; incident.Open {
			lastReport.Count = min(lastReport.Count, incident.Count)
			lowered[key] = lastReport
		}
	}
	return lowered
}

// hasRelapseLasted reports whether a flapping incident has been back for long enough to need a new
// alarm: a cause at its level has lasted for RelapseAlarmDelay.
func (s State) hasRelapseLasted(key Key) bool {
	for timerKey, timer := range s.Timers {
		matchesIncident := timerKey.Stage == key.Stage &&
			timer.Cause.Topic == key.topic() &&
			timer.Cause.Level == s.Incidents[key].Level
		if matchesIncident && timer.HeldFor >= RelapseAlarmDelay {
			return true
		}
	}
	return false
}

// improvedIncidents returns the reported incidents that have ended or fallen to a lower level, and
// have stayed that way for long enough.
func (s State) improvedIncidents() []Key {
	improved := map[Key]bool{}
	for key, lastReport := range s.Notified {
		minSteadyTime := SettleTime
		if lastReport.isFlapping() {
			minSteadyTime = FlapResetTime
		}

		incident := s.Incidents[key]
		hasFallen := incident.Level > OK && incident.Level < lastReport.Level
		if incident.SteadyFor >= minSteadyTime && (hasFallen || !incident.Open) {
			improved[key] = true
		}
	}
	return SortedKeys(improved)
}

// isIncidentImminent reports whether a problem will open an incident within ConfirmTime if it
// continues.
func (s State) isIncidentImminent() bool {
	for _, timer := range s.Timers {
		remaining := timer.timeUntilConfirmed()
		if timer.canOpenIncident() && remaining > 0 && remaining <= ConfirmTime {
			return true
		}
	}
	return false
}

// isHealthy reports whether no incident is open, and no lasting cause may soon open one.
func (s State) isHealthy() bool {
	for _, incident := range s.Incidents {
		if incident.Open {
			return false
		}
	}
	return !s.hasLastingCause()
}

// hasOngoingIncident reports whether any of the notified incidents is still open or flapping.
func (s State) hasOngoingIncident(notified map[Key]Incident) bool {
	for key, lastReport := range notified {
		if s.Incidents[key].Open || lastReport.isFlapping() {
			return true
		}
	}
	return false
}

// needsReminder reports whether a notified incident has continued for too long without a message.
func (s State) needsReminder(notified map[Key]Incident) bool {
	level := OK
	for key := range notified {
		if incident := s.Incidents[key]; incident.CausePresent || incident.HasUnfinishedWork {
			level = max(level, incident.Level)
		}
	}
	return level > OK && s.SinceLastMessage >= remindAfter[level]
}

// SortedKeys returns the keys of a map, ordered by stage and name.
func SortedKeys[V any](m map[Key]V) []Key {
	return slices.SortedFunc(maps.Keys(m), func(a, b Key) int {
		return cmp.Or(cmp.Compare(a.Stage, b.Stage), cmp.Compare(a.Name, b.Name))
	})
}
