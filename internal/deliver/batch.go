package deliver

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"

	"outlog/internal/deliver/kind"
)

const (
	// MaxBatch is the highest value of Spec.Batch.
	MaxBatch = 1000

	// maxBatchBytes limits the size of a request, unless the request has only one event.
	batchBytes = 1 << 20
)

// newBatchRequest combines events into a request whose body is a JSON array. The request's id
// is a hash of the event ids, so the same batch has the same id at each attempt.
func batchOf(events []kind.Event) (request kind.Event) {
	ids := sha256.New()
	separator := byte('[')
	for _, e := range events {
		ids.Write([]byte(e.ID))
		request.Body = append(request.Body, separator)
		request.Body = append(request.Body, element(e)...)
		separator = ','
	}

	request.ID = "batch_" + hex.EncodeToString(ids.Sum(nil)[:16])
	request.Body = append(request.Body, ']')
	return request
}

// arrayElement returns an event's body as an element of a JSON array. Text that is not JSON
// becomes a string.
func element(e kind.Event) []byte {
	if e.IsText && !json.Valid(e.Body) {
		quoted, _ := json.Marshal(string(e.Body)) // a string always encodes
		return quoted
	}
	return e.Body
}
