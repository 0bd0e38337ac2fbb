package parked

import (
	"context"
	"database/sql"

	"outlog/store"
)

// An operator can correct a payload when retrying an event. The latest correction stays as long as the event, so that
// the consumer gets it again after a reset. Other consumers and the stream get the original.

const selectCorrectedPayload = `SELECT payload FROM outlog_corrections WHERE position = o.position AND consumer = ?1`

// PayloadSQL is an expression for the payload that consumer ?1 gets for the event o of the log.
const PayloadSQL = `coalesce((` + selectCorrectedPayload + `), o.payload)`

// storeCorrection gives the listed parked events another payload. It does nothing if that is nil.
func (q Queue) storeCorrection(ctx context.Context, tx *store.Tx, idsJSON string, payload []byte) error {
	const query = `
		INSERT OR REPLACE INTO outlog_corrections (position, consumer, payload)
		SELECT position, consumer, ?3 FROM outlog_parked WHERE ` + isListed

	if payload == nil {
		return nil
	}
	_, err := tx.ExecContext(ctx, query, q.Consumer, idsJSON, payload)
	return err
}

// CorrectedPayloads returns the corrected payloads of the events at positions first to last.
func (q Queue) CorrectedPayloads(ctx context.Context, reader store.Querier, first, last int64) (map[int64][]byte, error) {
	const query = `SELECT position, payload FROM outlog_corrections WHERE consumer = ? AND position BETWEEN ? AND ?`

	payloads := map[int64][]byte{}
	_, err := store.All(ctx, reader, func(rows *sql.Rows, payload *[]byte) error {
		var position int64
		err := rows.Scan(&position, payload)
		payloads[position] = *payload
		return err
	}, query, q.Consumer, first, last)
	return payloads, err
}

// ScanCorrected visits the positions of the events for which the consumer has a corrected payload.
func (q Queue) ScanCorrected(ctx context.Context, from Scanner, visit func(position int64)) error {
	return scanPositions(ctx, from, visit, `SELECT position FROM outlog_corrections WHERE consumer = ?`, q.Consumer)
}

// CopyCorrections gives the consumer the corrected payloads that another one has at some positions.
func (q Queue) CopyCorrections(ctx context.Context, tx *store.Tx, from string, positions []int64) error {
	const query = `
		INSERT OR REPLACE INTO outlog_corrections (position, consumer, payload)
		SELECT position, ?1, payload FROM outlog_corrections
		WHERE consumer = ?3 AND position IN (SELECT value FROM json_each(?2))`

	return execForList(ctx, tx, positions, query, q.Consumer, from)
}
