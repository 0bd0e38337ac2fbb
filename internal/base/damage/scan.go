package damage

import (
	"context"
	"database/sql"
)

// ChecksumCheck is the name under which `outlog verify` reports the result of CheckEvents.
const ChecksumCheck = "unchanged events"

// HasChecksumsSQL is an SQL expression that is true if the log has the checksum column.
const HasChecksumsSQL = `EXISTS (SELECT 1 FROM pragma_table_info('outbox') WHERE name = 'checksum')`

type querier interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// CheckEvents verifies every event that has a checksum. It returns the number of these events, and
// the positions of the corrupt ones.
func CheckEvents(ctx context.Context, q querier) (checked int64, corrupt []int64, err error) {
	var hasChecksums bool
	if err := q.QueryRowContext(ctx, `SELECT `+HasChecksumsSQL).Scan(&hasChecksums); err != nil {
		return 0, nil, err
	}
	if !hasChecksums {
		return 0, nil, nil
	}

	rows, err := q.QueryContext(ctx, `SELECT `+EventColumns+`, checksum, position FROM outbox WHERE checksum IS NOT NULL`)
	if err != nil {
		return 0, nil, err
	}
	defer rows.Close()

	for rows.Next() {
		var position int64
		values, err := ScanEvent(rows, &position)
		if err != nil {
			return 0, nil, err
		}
		checked++
		if !IsIntact(values) {
			corrupt = append(corrupt, position)
		}
	}
	return checked, corrupt, rows.Err()
}
