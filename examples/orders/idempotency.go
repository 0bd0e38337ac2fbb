package orders

import (
	"bytes"
	"context"
	"crypto/sha256"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"outlog/store"
)

// MaxKeyBytes is how long an idempotency key may be.
const MaxKeyBytes = 255

// runIdempotent calls write in a transaction, unless key has been used before. A repeated request
// then gets the first receipt, and a different request gets ErrKeyReused. With an empty key, write
// always runs.
//
// The key is stored in the same transaction, so a failed request does not use it up. Transactions
// run one at a time, so only one of several concurrent requests does the work.
func (s *Service) runIdempotent(
	ctx context.Context, key string, requestHash []byte, write func(tx *store.Tx) (Receipt, error),
) (receipt Receipt, err error) {
	if err := checkKey(key); err != nil {
		return Receipt{}, err
	}

	err = s.node.Update(ctx, func(tx *store.Tx) (err error) {
		if key == "" {
			receipt, err = write(tx)
			return err
		}

		firstReceipt, isRepeat, err := findReceipt(ctx, tx, key, requestHash)
		if err != nil {
			return err
		}
		if isRepeat {
			receipt = firstReceipt
			return nil
		}

		if receipt, err = write(tx); err != nil {
			return err
		}
		_, err = tx.ExecContext(ctx, `
			INSERT INTO idempotency_keys (key, request, order_id, event_id, position, created_at)
			VALUES (?, ?, ?, ?, ?, ?)`,
			key, requestHash, receipt.OrderID, receipt.EventID, receipt.Position, tx.Now().UnixMicro())
		return err
	})
	if err != nil {
		return Receipt{}, err
	}
	return receipt, nil
}

// findReceipt returns the stored receipt for key, or ErrKeyReused if it is for a different request.
func findReceipt(
	ctx context.Context, tx *store.Tx, key string, requestHash []byte,
) (receipt Receipt, found bool, err error) {
	// Early releases stored keys with their quotes, so the query also tries the quoted form.
	var storedHash []byte
	err = tx.QueryRowContext(ctx, `
		SELECT request, order_id, event_id, position
		FROM idempotency_keys
		WHERE key IN (?1, '"' || replace(replace(?1, '\', '\\'), '"', '\"') || '"')
		ORDER BY key = ?1 DESC
		LIMIT 1`, key).
		Scan(&storedHash, &receipt.OrderID, &receipt.EventID, &receipt.Position)

	switch {
	case errors.Is(err, sql.ErrNoRows):
		return Receipt{}, false, nil
	case err != nil:
		return Receipt{}, false, fmt.Errorf("look up idempotency key: %w", err)
	case !bytes.Equal(storedHash, requestHash):
		return Receipt{}, false, ErrKeyReused
	}
	return receipt, true, nil
}

// requestHash identifies the request to place this order. It hashes the parsed order, so the white
// space and the key order of the client's JSON make no difference.
func (o Order) requestHash() []byte { return hashRequest("place", o) }

func hashRequest(operation string, argument any) []byte {
	b, err := json.Marshal([]any{operation, argument})
	if err != nil {
		panic(err) // The arguments contain only strings and integers, which always encode.
	}
	sum := sha256.Sum256(b)
	return sum[:]
}

func checkKey(key string) error {
	switch {
	case len(key) > MaxKeyBytes:
		return badRequest(keyHeader, fmt.Sprintf("has %d bytes, the limit is %d", len(key), MaxKeyBytes))
	case strings.ContainsFunc(key, func(r rune) bool { return r < ' ' || r > '~' }):
		return badRequest(keyHeader, "must be printable ASCII")
	}
	return nil
}
