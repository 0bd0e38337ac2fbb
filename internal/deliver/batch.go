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
	maxBatchBytes = 1 << 20
)

// newBatchRequest combines events into a request whose body is a JSON array. The request's id
// is a hash of the event ids, so the same batch has the same id at each attempt.
func newBatchRequest(events []kind.Event) (request kind.Event) {
	idHash := sha256.New()
	separator := byte('[')
	for _, e := range events {
		idHash.Write([]byte(e.ID))
		request.Body = append(request.Body, separator)
		request.Body = append(request.Body, arrayElement(e)...)
		separator = ','
	}

	request.ID = "batch_" + hex.EncodeToString(idHash.Sum(nil)[:16])
	request.Body = append(request.Body, ']')
	return request
}

// arrayElement returns an event's body as an element of a JSON array. Text that is not JSON
// becomes a string.
func arrayElement(e kind.Event) []byte {
	if e.IsText && !json.Valid(e.Body) {
		quoted, _ := json.Marshal(string(e.Body)) // A string always encodes.
		return quoted
	}
	return e.Body
}
