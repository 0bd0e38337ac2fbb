package delivery

import (
	"cmp"
	"math"
	"time"

	"outlog/internal/base/typepattern"
)

// Filter narrows a selection of deliveries. A zero field matches all deliveries.
type Filter struct {
	// Type is a pattern for the event's type, in which * matches any text.
	Type   string
	Tenant string
	// The event was appended within this closed range.
	Since, Until time.Time
	// The status of the last response lies within this closed range.
	LowestStatus, HighestStatus int
}

// inPeriodSQL is the condition that the event o was appended between ?6 and ?7.
const inPeriodSQL = `o.created_at BETWEEN ?6 AND ?7`

// matchesFilterSQL returns the condition that the event with the alias o matches a Filter. Its
// argument is the expression for the last response's status.
// Filter.args supplies the parameters ?5 to ?10.
func matchesFilterSQL(statusSQL string) string {
	return `(?5 = '' OR o.type GLOB ?5)
		AND ` + inPeriodSQL + `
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
