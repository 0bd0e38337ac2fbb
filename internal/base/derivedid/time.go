package derivedid

import (
	"time"

	"github.com/oklog/ulid/v2"
)

// MaxIDTimeAhead is how far in the future the timestamp in a caller's event id may be.
const MaxIDTimeAhead = time.Hour

// IDTime returns the timestamp in a ULID, or the zero time if id is not a ULID.
func IDTime(id string) time.Time {
	parsed, err := ulid.ParseStrict(id)
	if err != nil {
		return time.Time{}
	}
	return ulid.Time(parsed.Time()).UTC()
}
