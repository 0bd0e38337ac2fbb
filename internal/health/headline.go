package health

import (
	"slices"
	"strings"
)

// summarizeProblems returns a headline for the reasons that need attention, or HealthyHeadline if
// there are none. It contains no numbers or times, so the same problem always has the same summary.
func summarizeProblems(reasons []Reason) string {
	// These collect the names of the affected stages, for one sentence each.
	var paused, stalled, unreadable, refused, uncaptured, failing, behind, unrecovered, dead, silent, sources []string
	var otherSentences []string

	for _, r := range NeedingAttention(reasons) {
		stageKind, name := SplitStage(r.Component)
		isConsumer := stageKind == ConsumerStage

		switch {
		case r.Symptom == SymptomDatabaseGone:
			return r.Symptom + "."
		case r.refusesNewEvents():
			return "New events cannot be stored. Stored events are safe."
		case PausedByRelease.Is(r), CopyPaused.Is(r), CopyWithOriginal.Is(r):
			paused = append(paused, name)
		case isConsumer && r.NotReady:
			stalled = append(stalled, name)
		case RowsAllInvalid.Is(r):
			refused = append(refused, name)
		case stageKind == SourceStage && r.NotReady:
			unreadable = append(unreadable, name)
		case stageKind == TableStage && r.Symptom == SymptomNotCaptured:
			uncaptured = append(uncaptured, name)
		case isConsumer && r.Symptom == SymptomFailingEvent:
			failing = append(failing, name)
		case isConsumer && r.Symptom == SymptomBehind:
			behind = append(behind, name)
		case isConsumer && r.Symptom == SymptomNotRecovered:
			unrecovered = append(unrecovered, name)
		case isConsumer && r.Symptom == SymptomDeadEvent:
			dead = append(dead, name)
		case isConsumer && r.Symptom == TargetSilent.symptom:
			silent = append(silent, name)
		case r.Symptom == SymptomNotRecovered:
			otherSentences = append(otherSentences, notRecoveredYet)
		case r.Symptom == SymptomNotReceived:
			sources = append(sources, name)
		case stageKind == MirrorStage:
			otherSentences = append(otherSentences, "The mirror receives no events.")
		case r.Symptom == SymptomNotUploaded && r.Lasting:
			// Events were lost in the past. The symptom would wrongly say that none arrive now.
			otherSentences = append(otherSentences, "Events of a site may be missing at headquarters.")
		default:
			otherSentences = append(otherSentences, r.Symptom+".")
		}
	}

	slices.Sort(otherSentences)
	return joinHeadline(
		sentenceAbout("Events cannot be read from ", unreadable, "."),
		sentenceAbout("Events from ", sources, " do not arrive."),
		sentenceAbout("All new rows of ", refused, " are refused."),
		sentenceAbout("Changes of ", uncaptured, " are not captured."),
		sentenceAbout("Deliveries to ", stalled, " are stalled."),
		sentenceAbout("Deliveries to ", paused, " are paused."),
		sentenceAbout("Some deliveries to ", failing, " keep failing."),
		sentenceAbout("Deliveries to ", behind, " are late."),
		sentenceAbout("Deliveries to ", unrecovered, " have not recovered yet."),
		sentenceAbout("There are dead events for ", dead, "."),
		sentenceAbout("No events are coming for ", silent, "."),
		strings.Join(slices.Compact(otherSentences), " "))
}

const notRecoveredYet = "An earlier problem may not be over."

// Headline says in a few sentences what needs attention. If nothing does, it summarizes the most
// important notes, such as a paused target or an offline site. Without such notes it returns
// HealthyHeadline.
func Headline(reasons []Reason) string {
	if WorstLevel(reasons) != OK {
		return summarizeProblems(reasons)
	}

	var paused, failing, unrecovered, unconfigured, sources []string
	var offlineSentence, otherSentence string
	for _, r := range reasons {
		name, isConsumer := ConsumerName(r.Component)
		switch {
		case isConsumer && ConsumerVerdict(reasons, name).State == Paused:
			paused = append(paused, name)
		case isConsumer && r.Symptom == SymptomNotRecovered:
			unrecovered = append(unrecovered, name)
		case isConsumer && r.Symptom == SymptomFailingEvent:
			failing = append(failing, name)
		case isConsumer && r.Symptom == SymptomPruningBlocked:
			unconfigured = append(unconfigured, name)
		case r.Symptom == SymptomNotRecovered:
			otherSentence = notRecoveredYet
		case r.Symptom == SymptomSlowChecks:
			otherSentence = SymptomSlowChecks + "."
		case SubscriptionWaits.Is(r):
			_, source := SplitStage(r.Component)
			sources = append(sources, source)
		case SiteOffline.Is(r):
			offlineSentence = "This site is offline, so events for headquarters wait in its log."
		}
	}

	return joinHeadline(
		sentenceAbout("Events from ", sources, " do not arrive."),
		sentenceAbout("Deliveries to ", paused, " are paused."),
		sentenceAbout("Deliveries to ", unrecovered, " have not recovered yet."),
		sentenceAbout("Some deliveries to ", failing, " have failed."),
		sentenceAbout("Events for ", unconfigured, " are kept, but no longer sent."),
		offlineSentence,
		otherSentence)
}

// joinHeadline joins the parts that are not empty. If all are empty, it returns HealthyHeadline.
func joinHeadline(parts ...string) string {
	parts = slices.DeleteFunc(parts, func(s string) bool { return s == "" })
	if len(parts) == 0 {
		return HealthyHeadline
	}
	return strings.Join(parts, " ")
}

// sentenceAbout returns a sentence that lists names in alphabetical order, or "" if there are none.
func sentenceAbout(prefix string, names []string, suffix string) string {
	slices.Sort(names)
	names = slices.Compact(names)

	switch len(names) {
	case 0:
		return ""
	case 1:
		return prefix + names[0] + suffix
	default:
		last := len(names) - 1
		return prefix + strings.Join(names[:last], ", ") + " and " + names[last] + suffix
	}
}

// ShortenConsumerPrefix shortens a text that begins with the component of a target or consumer, so
// that only the name remains, and only once. "consumer crm: crm is paused" becomes "crm is paused".
// Any other text is returned unchanged.
func ShortenConsumerPrefix(component, text string) string {
	name, isConsumer := ConsumerName(component)
	detail, hasPrefix := strings.CutPrefix(text, component+": ")
	switch {
	case !isConsumer || !hasPrefix:
		return text
	case strings.HasPrefix(detail, name+" "):
		return detail
	}
	return name + ": " + detail
}
