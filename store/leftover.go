package store

import (
	"context"
	"errors"
	"fmt"
	"strings"
)

// All callbacks use the same connection, so one callback must leave nothing behind for the next.
// This file removes open savepoints, and temporary tables, views and triggers, which would hide
// permanent objects with the same names.

// guardSavepoint encloses all savepoints of a callback. Releasing it releases them too, whatever
// their names are.
const guardName = "outlog_callback"

// statementTraits says what a statement may do, judging by its text. False positives are possible,
// because the text may be a script, or contain a keyword inside a string.
type traits struct {
	writes    bool
	savepoint bool
	rollsBack bool
	temporary bool
}

func traitsOf(query string) traits {
	const keyword = "SELECT"
	isSelect := len(query) > len(keyword) && strings.EqualFold(query[:len(keyword)], keyword)
	if isSelect && !strings.Contains(query, ";") {
		return traits{}
	}

	q := strings.ToLower(query)
	has := func(word string) bool { return strings.Contains(q, word) }
	return traits{
		writes:    true,
		savepoint: has("savepoint"),
		rollsBack: has("rollback"),
		temporary: has("temp") && has("create"),
	}
}

// beforeStatement runs before each statement. On a connection of OpenSQL, it checks that a write
// outside a transaction is safe. On the writer, it records what the statement may leave behind.
func (k *conn) enter(s *cachedStmt) error {
	if k.role == roleSQL && s.locks && !k.inTx {
		return errors.Join(k.writer.nested(), k.writer.checkFiles())
	}
	if k.role != roleWriter {
		return nil
	}

	k.wrote = k.wrote || s.writes
	k.undone = k.undone || s.rollsBack
	k.temps = k.temps || s.temporary

	if !s.savepoint || k.guarded {
		return nil
	}
	k.guarded = true
	return k.control("SAVEPOINT " + guardName)
}

// cleanUp releases the savepoints that a callback has left open, and drops its temporary objects.
func (k *conn) cleanUp() error {
	if k.guarded {
		if err := k.control("RELEASE " + guardName); err != nil {
			return err
		}
	}
	if k.temps {
		if err := k.dropTemporary(); err != nil {
			return fmt.Errorf("drop the callback's temporary objects: %w", err)
		}
	}

	k.guarded, k.temps = false, false
	return nil
}

func (k *conn) dropTemporary() error {
	// Triggers and views are dropped before tables. Newer tables are dropped first, because they
	// may refer to older ones.
	drops, err := k.text(context.Background(), `
		SELECT ifnull(group_concat(
			format('DROP %s IF EXISTS temp."%w"', type, name), ';'
			ORDER BY type = 'table', rowid DESC), '')
		FROM sqlite_temp_schema
		WHERE type <> 'index' AND name NOT LIKE 'sqlite\_%' ESCAPE '\'`)
	if err != nil {
		return err
	}
	if err := k.control(drops); err != nil {
		return err
	}

	left, err := k.text(context.Background(), "SELECT count(*) FROM sqlite_temp_schema")
	if err != nil {
		return err
	}
	if left == "0" {
		return nil
	}

	// AUTOINCREMENT leaves temp.sqlite_sequence, which hides the real one and cannot be dropped.
	return k.control("PRAGMA writable_schema = ON; DELETE FROM sqlite_temp_schema; PRAGMA writable_schema = RESET")
}

// Clean releases the rows, savepoints and temporary tables, views and triggers that an
// Update callback has left open. Call it between independent steps of one callback. At
// the end of a callback, the cleanup is automatic. Clean returns the same error as
// Tx.Err.
//
// For package consumer of this module.
func (tx *Tx) Clean() error {
	return tx.raw(func(k *conn) error {
		k.closeOpenRows()
		if k.dead {
			return k.aborted()
		}
		return errors.Join(k.cleanUp(), k.err())
	})
}
