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
func (s *Service) once(
	ctx context.Context, key string, request []byte, do func(tx *store.Tx) (Receipt, error),
) (r Receipt, err error) {
	if err := checkKey(key); err != nil {
		return Receipt{}, err
	}

	err = s.n.Update(ctx, func(tx *store.Tx) (err error) {
		if key == "" {
			r, err = do(tx)
			return err
		}

		firstReceipt, isRepeat, err := answered(ctx, tx, key, request)
		if err != nil {
			return err
		}
		if isRepeat {
			r = firstReceipt
			return nil
		}

		if r, err = do(tx); err != nil {
			return err
		}
		_, err = tx.ExecContext(ctx, `
			INSERT INTO idempotency_keys (key, request, order_id, event_id, position, created_at)
			VALUES (?, ?, ?, ?, ?, ?)`,
			key, request, r.OrderID, r.EventID, r.Position, tx.Now().UnixMicro())
		return err
	})
	if err != nil {
		return Receipt{}, err
	}
	return r, nil
}

// findReceipt returns the stored receipt for key, or ErrKeyReused if it is for a different request.
func answered(
	ctx context.Context, tx *store.Tx, key string, request []byte,
) (r Receipt, known bool, err error) {
	// Early releases stored keys with their quotes, so the query also tries the quoted form.
	var first []byte
	err = tx.QueryRowContext(ctx, `
		SELECT request, order_id, event_id, position
		FROM idempotency_keys
		WHERE key IN (?1, '"' || replace(replace(?1, '\', '\\'), '"', '\"') || '"')
		ORDER BY key = ?1 DESC
		LIMIT 1`, key).
		Scan(&first, &r.OrderID, &r.EventID, &r.Position)

	switch {
	case errors.Is(err, sql.ErrNoRows):
		return Receipt{}, false, nil
	case err != nil:
		return Receipt{}, false, fmt.Errorf("look up idempotency key: %w", err)
	case !bytes.Equal(first, request):
		return Receipt{}, false, ErrKeyReused
	}
	return r, true, nil
}

// requestHash identifies the request to place this order. It hashes the parsed order, so the white
// space and the key order of the client's JSON make no difference.
func (o Order) request() []byte { return digest("place", o) }

func digest(verb string, what any) []byte {
	b, err := json.Marshal([]any{verb, what})
	if err != nil {
		panic(err) // The arguments contain only strings and integers, which always encode.
	}
	sum := sha256.Sum256(b)
	return sum[:]
}

func checkKey(key string) error {
	switch {
	case len(key) > MaxKeyBytes:
		return refuse(keyHeader, fmt.Sprintf("has %d bytes, the limit is %d", len(key), MaxKeyBytes))
	case strings.ContainsFunc(key, func(r rune) bool { return r < ' ' || r > '~' }):
		return refuse(keyHeader, "must be printable ASCII")
	}
	return nil
}
