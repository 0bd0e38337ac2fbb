package store

import "slices"

// This file is the only place that classifies SQL by its text. The authorizer, and not the text, decides
// what a callback may run.

// statementTraits says what one or more statements may do.
type statementTraits struct {
	isScript          bool
	writes            bool // anything but a query
	usesSavepoint     bool
	rollsBack         bool
	hasAbortClause    bool // a failure rolls back the whole transaction
	createsTempObject bool
	mayRebuildTable   bool // it drops a table, or turns foreign keys off
	txChange
}

// txChange describes how SQL text changes the connection's transaction, if all of its statements
// succeed. Callers of OpenSQL may run BEGIN and COMMIT as plain SQL, instead of using BeginTx.
type txChange struct {
	takesWriteLock   bool
	mayTakeWriteLock bool // The keywords do not tell, as with PRAGMA or ANALYZE.
	beginsTx         bool
	endsTx           bool // The text ends a transaction, and begins no other afterwards.
}

func traitsOf(text string) (traits statementTraits) {
	count := 0
	for statement := range statementsOf(text) {
		traits.add(statement)
		count++
	}
	traits.isScript = count > 1
	return traits
}

// add includes the next statement of a script.
func (t *statementTraits) add(s sqlStatement) {
	switch s.verb() {
	case "select", "values", "explain":
		return
	case "insert", "update", "delete", "replace", "create", "drop", "alter":
		t.takesWriteLock = true
	case "begin":
		t.beginsTx, t.endsTx = true, false
		t.takesWriteLock = t.takesWriteLock || s.has("immediate") || s.has("exclusive")
	case "commit", "end":
		t.endsTx = true
	case "rollback":
		t.rollsBack = true
		t.endsTx = t.endsTx || !s.has("to")
	case "savepoint":
		t.usesSavepoint = true
	default:
		t.mayTakeWriteLock = true
	}

	t.writes = true
	t.hasAbortClause = t.hasAbortClause || s.hasAbortClause()
	t.createsTempObject = t.createsTempObject || s.createsTempObject()
	t.mayRebuildTable = t.mayRebuildTable || s.mayRebuildTable()
}

func (s sqlStatement) hasAbortClause() bool {
	if !slices.Contains(s, "rollback") {
		return false
	}
	return s.has("insert", "or", "rollback") || s.has("update", "or", "rollback") ||
		s.has("on", "conflict", "rollback") || s.has("raise", "(", "rollback")
}

// createsTempObject recognises CREATE TEMP, and a name in the schema temp. The new object's name is
// the first one in the statement.
func (s sqlStatement) createsTempObject() bool {
	if s.at(0) != "create" {
		return false
	}
	dot := slices.Index(s, ".")
	return s.hasTempKeyword() || (dot > 0 && unquote(s[dot-1]) == "temp")
}

func (s sqlStatement) mayRebuildTable() bool {
	if s.startsWith("pragma", "foreign_keys") {
		return slices.Contains([]string{"off", "0", "false", "no"}, unquote(s.at(3)))
	}
	return s.has("drop", "table") // In a file of goose, the statement before it may lack its semicolon.
}
