package health

import (
	"outlog/internal/base/human"
	"outlog/internal/engine/delivery"
)

// FormatCount formats a count that is capped just above delivery.CountLimit: "9,999" or "10,000+".
func FormatCount(n int64) string {
	if n > delivery.CountLimit {
		return human.Number(delivery.CountLimit) + "+"
	}
	return human.Number(n)
}
