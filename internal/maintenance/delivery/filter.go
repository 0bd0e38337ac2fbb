package delivery

import (
	"cmp"
	"math"
	"time"

	"outlog/internal/base/typepattern"
	"outlog/internal/engine/parked"
)

// Filter narrows a selection of deliveries. A zero field matches all deliveries.
type Filter struct {
	// Type is a pattern for the event's type, in which * matches any text.
	Type   string
	Tenant string
	// The event was appended or became due within this closed range.
	Since, Until time.Time
	// The status of the last response lies within this closed range.
	LowestStatus, HighestStatus int
}

// inPeriodSQL returns the condition that the event o was appended or became due between ?6 and ?7.
func inPeriodSQL(consumer, now string) string {
	return `(o.created_at BETWEEN ?6 AND ?7 OR ` + becameDueSQL(consumer, now) + `)`
}

// becameDueSQL returns the condition that the delay of the event o ended between ?6 and ?7, by its
// time or by an operator's retry. A time after now does not count, because it would be in every period
// without an end.
func becameDueSQL(consumer, now string) string {
	return `(` + parked.MentionsNotBefore + `
		AND (` + parked.NotBeforeSQL + ` BETWEEN max(?6, o.created_at) AND min(?7, ` + now + `)
			OR ` + sentEarlyAtSQL(consumer) + ` BETWEEN ?6 AND ?7)
		AND NOT ` + parked.IsSuperseded + `)`
}

// matchesFilterSQL returns the condition that the event with the alias o matches a Filter. Its
// arguments are the expressions for the consumer, the time, and the last response's status.
// Filter.args supplies the parameters ?5 to ?10.
func matchesFilterSQL(consumer, now, statusSQL string) string {
	return `(?5 = '' OR o.type GLOB ?5)
		AND ` + inPeriodSQL(consumer, now) + `
		AND +` + statusSQL + ` BETWEEN ?8 AND ?9
		AND (?10 = '' OR instr(o.aggregate_id, ?10 || ':') = 1)`
}

// args returns the filter as the parameters ?5 to ?10 of matchesFilterSQL. A bound that is not set
// becomes the lowest or highest value, which matches everything.
func (f Filter) args() []any {
	since, until := int64(math.MinInt64), int64(math.MaxInt64)
	if !f.Since.IsZero() {
		since = f.Since.UnixMicro()
	}
	if !f.Until.IsZero() {
		until = f.Until.UnixMicro()
	}

	return []any{
		typepattern.Glob(f.Type),
		since,
		until,
		cmp.Or(f.LowestStatus, math.MinInt32),
		cmp.Or(f.HighestStatus, math.MaxInt32),
		f.Tenant,
	}
}
