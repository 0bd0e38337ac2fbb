package delivery

import (
	"cmp"
	"math"
	"time"

	"outlog/internal/base/typepattern"
)

// Filter narrows a selection of deliveries. A zero field does not.
type Filter struct {
	Type         string // of the event; * matches any text
	Tenant       string
	Since, Until time.Time // when it was appended
	// The status of the last response lies in this closed range.
	LowestStatus, HighestStatus int
}

// matches returns a Filter's condition on the event o and a column with a status. Its arguments are ?5 to ?10.
func matches(status string) string {
	return `(?5 = '' OR o.type GLOB ?5) AND o.created_at BETWEEN ?6 AND ?7 AND +` + status + ` BETWEEN ?8 AND ?9
		AND (?10 = '' OR instr(o.aggregate_id, ?10 || ':') = 1)`
}

func (f Filter) args() []any {
	since, until := int64(math.MinInt64), int64(math.MaxInt64)
	if !f.Since.IsZero() {
		since = f.Since.UnixMicro()
	}
	if !f.Until.IsZero() {
		until = f.Until.UnixMicro()
	}
	return []any{typepattern.Glob(f.Type), since, until, cmp.Or(f.LowestStatus, math.MinInt32), cmp.Or(f.HighestStatus, math.MaxInt32), f.Tenant}
}
