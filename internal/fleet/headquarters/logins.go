package headquarters

import (
	"context"
	"database/sql"
	"strings"
	"sync"
	"time"

	"outlog/internal/base/private"
	"outlog/internal/fleet"
	"outlog/store"
)

const (
	// rejectedStatePeriod is how long a site is shown as Rejected after a login with an old token.
	// A site that is locked out tries again within 12 minutes.
	rejectedStatePeriod = time.Hour
	// rejectionWriteInterval limits how often such logins are stored, because the token may be
	// stolen.
	rejectionWriteInterval = 10 * time.Second
	// maxRejections limits the list of other rejected logins, because any client can add to it.
	maxRejections        = 50
	maxRejectedNameBytes = 64
)

// Rejection summarizes the rejected logins under one name whose secret never belonged to that site.
type Rejection struct {
	// Name is the unverified name that the client sent. It is empty if the client sent none, or
	// refused the hub's key, as a site does if its token is from another headquarters.
	Name     string    `json:"name"`
	Address  string    `json:"address"` // It is the client's address at the last attempt.
	Attempts int64     `json:"attempts"`
	LastAt   time.Time `json:"last_at"`
}

// rejectionBuffer holds the Rejections that are not stored yet. The zero value is empty.
type rejectionBuffer struct {
	mu     sync.Mutex
	byName map[string]Rejection
}

// add counts a rejected login. If the buffer is full, logins under new names are dropped.
func (b *rejectionBuffer) add(name, address string, now time.Time) {
	// The client chooses the name, so hide any token in it and limit its length. Clone keeps the
	// shortened name from holding the whole original string in memory.
	name = fleet.HideTokens(name)
	name = strings.Clone(strings.ToValidUTF8(name[:min(len(name), maxRejectedNameBytes)], "?"))

	b.mu.Lock()
	defer b.mu.Unlock()
	if b.byName == nil {
		b.byName = map[string]Rejection{}
	}
	if existing, ok := b.byName[name]; ok || len(b.byName) < maxRejections {
		b.byName[name] = Rejection{Name: name, Address: address, Attempts: existing.Attempts + 1, LastAt: now}
	}
}

func (b *rejectionBuffer) forget(name string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.byName, name)
}

// drain empties the buffer, and returns its contents.
func (b *rejectionBuffer) drain() map[string]Rejection {
	b.mu.Lock()
	defer b.mu.Unlock()
	all := b.byName
	b.byName = nil
	return all
}

// onLogin is called by the hub before it accepts or rejects a login. hash is the hash of the
// secret that the client has sent.
func (h *Headquarters) onLogin(ctx context.Context, name string, hash []byte, address string) {
	if err := h.recordLogin(ctx, name, hash, address); err != nil {
		h.opts.Logger.Debug("could not record a login", "error", err)
	}
}

// recordLogin records a login attempt at the hub, so that an operator can see which sites are
// locked out. hash is the hash of the client's secret. There are three cases:
//
//   - A valid token clears the site's rejections, and may complete a token rotation.
//   - A revoked or replaced token is recorded for its site.
//   - Any other secret identifies no site, and goes into the general list of Rejections.
func (h *Headquarters) recordLogin(ctx context.Context, name string, hash []byte, address string) error {
	// During a token rotation, both the current token (hash) and the new one (next_hash) are valid.
	// lastRejectedAt is NULL unless the secret is a revoked or replaced token of this site. An
	// unknown site has no row, which leaves all four variables at their zero values.
	var isCurrentToken, isNextToken, hasRejections bool
	var lastRejectedAt sql.NullInt64
	row := private.Reader(h.db).QueryRowContext(ctx, `
		SELECT coalesce(hash = ?2, 0) AS is_current_token,
			coalesce(next_hash = ?2, 0) AS is_next_token,
			EXISTS (SELECT 1 FROM fleet_rejections WHERE name = ?1)
				OR EXISTS (SELECT 1 FROM fleet_old_tokens WHERE site = ?1 AND rejected_at > 0) AS has_rejections,
			(SELECT rejected_at FROM fleet_old_tokens WHERE site = ?1 AND hash = ?2) AS old_token_rejected_at
		FROM fleet_tokens
		WHERE site = ?1`,
		name, hash)
	if _, err := store.Found(row, &isCurrentToken, &isNextToken, &hasRejections, &lastRejectedAt); err != nil {
		return err
	}

	if isCurrentToken || isNextToken {
		h.rejections.forget(name)
		if !isNextToken && !hasRejections {
			return nil // There is nothing to change.
		}
		return h.db.Update(ctx, func(tx *store.Tx) error { return recordValidLogin(ctx, tx, name, hash) })
	}

	now := h.db.Now()
	isOldToken := lastRejectedAt.Valid
	if !isOldToken {
		h.rejections.add(name, address, now)
		return nil
	}

	// Limit the writes that the holder of a stolen token can cause.
	if now.Sub(fromMicros(lastRejectedAt.Int64)).Abs() <= rejectionWriteInterval {
		return nil
	}
	return h.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx,
			`UPDATE fleet_old_tokens SET rejected_at = ?, address = ? WHERE site = ? AND hash = ?`,
			now.UnixMicro(), address, name, hash)
		return err
	})
}

// recordValidLogin clears a site's rejected logins. During a token rotation, the first login with
// the new token (next_hash) also retires the current token, and makes the new one current.
func recordValidLogin(ctx context.Context, tx *store.Tx, site string, hash []byte) error {
	const (
		ifUsesNextToken = ` WHERE site = ?1 AND next_hash = ?2`
		retireCurrent   = `INSERT OR IGNORE INTO fleet_old_tokens (site, hash) SELECT site, hash FROM fleet_tokens`
		promoteNext     = `UPDATE fleet_tokens SET hash = next_hash, next_hash = NULL, revision = ` + nextRevisionSQL
	)
	return execAll(ctx, tx, []any{site, hash},
		retireCurrent+ifUsesNextToken,
		promoteNext+ifUsesNextToken,
		`UPDATE fleet_old_tokens SET rejected_at = 0 WHERE site = ?1`,
		`DELETE FROM fleet_rejections WHERE name = ?1`)
}

// flushRejections stores the buffered rejections in one transaction without a sync. The table
// keeps only the latest maxRejections.
func (h *Headquarters) flushRejections(ctx context.Context) error {
	rejections := h.rejections.drain()
	if len(rejections) == 0 {
		return nil
	}

	return h.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		for _, r := range rejections {
			_, err := tx.ExecContext(ctx, `
				INSERT INTO fleet_rejections (name, address, attempts, rejected_at)
				VALUES (?1, ?2, ?3, ?4)
				ON CONFLICT DO UPDATE SET address = ?2, attempts = attempts + ?3, rejected_at = ?4`,
				r.Name, r.Address, r.Attempts, r.LastAt.UnixMicro())
			if err != nil {
				return err
			}
		}

		// Delete all but the newest maxRejections rows. LIMIT -1 means no limit.
		_, err := tx.ExecContext(ctx, `
			DELETE FROM fleet_rejections
			WHERE name IN (SELECT name FROM fleet_rejections ORDER BY rejected_at DESC LIMIT -1 OFFSET ?)`,
			maxRejections)
		return err
	})
}

// Access describes the hub's login problems that belong to no particular site.
type Access struct {
	// Rejections are the rejected logins that belong to no site, the latest first.
	Rejections []Rejection `json:"rejected_logins,omitempty"`
	// RestoredAt is when headquarters found that it runs on a backup, whose tokens may be
	// outdated. It is zero once an operator has called ConfirmTokens.
	RestoredAt time.Time `json:"restored_at,omitzero"`

	// tokensResetAt is the time of the last restore or of the hub's first start. Either may have
	// locked out real sites.
	tokensResetAt time.Time
}

// ReadAccess reads the hub's rejected logins, and whether a restore still awaits ConfirmTokens. It
// returns the zero value if no hub has been set up, or if the schema is too old to store this.
func ReadAccess(ctx context.Context, q store.Querier) (access Access, err error) {
	version, err := schemaVersion(ctx, q)
	if err != nil {
		return access, err
	}
	if version != schemaCurrent {
		return access, nil
	}

	var openedAt, restoredAt int64
	var tokensConfirmed bool
	// fleet_state has exactly one row. The join with fleet_hub makes the result empty if there is
	// no hub. opened_at is the time of the hub's first start.
	row := q.QueryRowContext(ctx, `SELECT coalesce(opened_at, 0), restored_at, confirmed FROM fleet_state, fleet_hub`)
	found, err := store.Found(row, &openedAt, &restoredAt, &tokensConfirmed)
	if err != nil {
		return access, err
	}
	if !found {
		return access, nil
	}
	access.tokensResetAt = fromMicros(max(openedAt, restoredAt))
	if !tokensConfirmed {
		access.RestoredAt = fromMicros(restoredAt)
	}

	access.Rejections, err = store.All(ctx, q, func(rows *sql.Rows, r *Rejection) error {
		var at int64
		err := rows.Scan(&r.Name, &r.Address, &r.Attempts, &at)
		r.LastAt = fromMicros(at)
		return err
	}, `SELECT name, address, attempts, rejected_at FROM fleet_rejections ORDER BY rejected_at DESC, name`)
	return access, err
}

// ConfirmTokens records that an operator has checked the tokens since the last restore. It also
// empties the list of Rejections.
//
// Errors: ErrOldSchema.
func ConfirmTokens(ctx context.Context, db *store.DB) error {
	return updateWithVersion(ctx, db, func(tx *store.Tx, version int) error {
		if version != schemaCurrent {
			return ErrOldSchema // An older schema stores neither restores nor rejected logins.
		}
		return execAll(ctx, tx, nil, `UPDATE fleet_state SET confirmed = 1`, `DELETE FROM fleet_rejections`)
	})
}
