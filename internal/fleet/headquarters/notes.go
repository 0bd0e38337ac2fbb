package headquarters

import (
	"fmt"
	"slices"
	"time"

	"outlog/internal/base/human"
)

// Notes returns sentences that explain a site's state to an operator, for the command line and
// the console. They may contain unescaped text from the site.
func (s *Site) Notes() []string { return append(s.Losses(), s.Remarks()...) }

// Losses returns sentences for an operator about the site's events that headquarters lacks, or may
// lack. Missing events that an operator has dismissed are not counted.
func (s *Site) Losses() (notes []string) {
	for i := range s.Logs {
		log := &s.Logs[i]
		if log.MissingEvents > log.dismissedEvents {
			events := human.Count(log.MissingEvents-log.dismissedEvents, "event", "events")
			notes = append(notes, fmt.Sprintf("headquarters lacks up to %s of log %s", events, log.Name))
		}
		if log.Gap != "" {
			notes = append(notes, log.gapNote())
		}
	}
	return notes
}

// Remarks returns sentences for an operator about a site: its tokens, refused or renamed events, a
// second node under its name, and the problems that it reports. For missing events, see Losses.
func (s *Site) Remarks() (notes []string) {
	if !s.RejectedAt.IsZero() {
		notes = append(notes, s.rejectedNote()+", last at "+s.RejectedAt.Format(time.RFC3339))
	}
	if s.isUnseenSinceTokenReplaced() {
		notes = append(notes, "its new token has not been used yet, and the old one no longer works")
	} else if s.Overlap {
		notes = append(notes, "its new token has not been used yet, so the old one still works")
	}

	for i := range s.Logs {
		log := &s.Logs[i]
		isLatest := i == len(s.Logs)-1
		mayBeInUse := isLatest || s.isCopied // In a copied site, a second node uses an earlier log.
		// A site log with missing events gets no note about a refusal. Losses reports those events.
		if mayBeInUse && log.RefusedID != "" && log.MissingEvents == 0 {
			notes = append(notes, fmt.Sprintf("event %s is refused or cannot be sent, and its aggregate waits: %s",
				log.RefusedID, log.Refused))
		}
		if log.hasUndismissedRename() {
			notes = append(notes, fmt.Sprintf("%s of log %s had the id of a different event, and got a new id",
				human.Count(log.Renamed, "event", "events"), log.Name))
		}
	}

	if s.isCopied {
		notes = append(notes, "two nodes run under this name; headquarters imports the events of both")
	}
	if s.swappedWith != "" {
		notes = append(notes, s.swapNote())
	}
	for _, p := range s.Problems {
		notes = append(notes, "the site reports: "+p.Text)
	}
	return notes
}

func (s *Site) rejectedNote() string {
	return "a node at " + s.RejectedFrom + " was rejected, because its token was replaced or revoked"
}

// hasUndismissedRename reports whether an event of the log has got a new id since the last Dismiss.
func (l *LogSummary) hasUndismissedRename() bool {
	return l.renamedAt.Unix() > 0 // A stored 0 becomes the Unix epoch, so IsZero would not work.
}

// gapNote tells an operator why an unknown number of the site log's events may be missing.
func (l *LogSummary) gapNote() string {
	switch l.Gap {
	case EarlierGap:
		return "events from before log " + l.Name + " may be missing, because the site has pruned them or runs on a backup"
	case CaptureGap:
		return "changes of captured tables may be missing, because log " + l.Name + " was lost or restored"
	}
	// The remaining kind is RestoreGap.
	return "events may be missing, because headquarters was restored and log " + l.Name +
		" no longer runs to send them again"
}

// Dismissible reports whether Dismiss would clear a warning about the site.
func (s *Site) Dismissible() bool {
	return s.MissingEvents > 0 || s.firstLogWithGap() != nil || !s.RejectedAt.IsZero() ||
		slices.ContainsFunc(s.Logs, func(log LogSummary) bool { return log.hasUndismissedRename() })
}
