package health

import (
	"outlog/internal/base/human"
	"outlog/internal/maintenance/delivery"
)

// Number formats a count that may have stopped just above delivery.CountLimit: "9,999", "10,000+".
func Number(n int64) string {
	if n > delivery.CountLimit {
		return human.Number(delivery.CountLimit) + "+"
	}
	return human.Number(n)
}
