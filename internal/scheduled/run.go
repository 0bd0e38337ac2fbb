package scheduled

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/outbox"
	"outlog/schedule"
)

// newRun returns the event of a schedule for a time, without its id.
func newRun(s schedule.Options, at time.Time) outbox.Event {
	return s.Event.Event(s.Name, schedule.Run{Schedule: s.Name, At: at})
}

// runID depends on nothing that a restore changes. It is stored, and must never change.
func runID(logID, owner, name string, at time.Time) string {
	hash := sha256.Sum256(fmt.Appendf(nil, "schedule\x00%s\x00%s\x00%s\x00%d", logID, owner, name, at.Unix()))

	var id ulid.ULID
	_ = id.SetTime(ulid.Timestamp(at)) // It fails only after the year 10000.
	copy(id[6:], hash[:])
	return id.String()
}

// isRun reports whether the schedule has appended an event. The program may append other events to the
// schedule's aggregate, even of the same type, and those are never skipped or replaced.
func (s *source) isRun(eventID string) bool {
	id, err := ulid.ParseStrict(eventID)
	if err != nil {
		return false
	}
	return slices.ContainsFunc(s.possibleOwners(), func(owner string) bool {
		return eventID == runID(s.host.Log.ID(), owner, s.opts.Name, ulid.Time(id.Time()))
	})
}

// possibleOwners returns the names under which the log may have runs. Version 0.11 has not recorded them, and
// its runs may be older than the name of the site, or that of the service.
func (s *source) possibleOwners() (owners []string) {
	for _, owner := range append([]string{s.host.Owner}, s.result.Load().owners...) {
		site, service, _ := strings.Cut(owner, "/")
		owners = append(owners, owner, site+"/", "/"+service)
	}
	return append(owners, "/")
}
