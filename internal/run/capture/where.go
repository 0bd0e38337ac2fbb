package capture

import (
	"context"
	"database/sql"
	"errors"
	"regexp"
	"slices"
	"strings"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/sqlcode"
)

// This file checks the SQL that a user writes.

// tokenPattern matches one SQL token.
var tokenPattern = regexp.MustCompile(`(?s)` +
	`(?:'[^']*')+|` + // a string
	`(?:"[^"]*")+|` + "(?:`[^`]*`)+|" + `\[[^\]]*\]|` + // a quoted name
	`--[^\n]*|/\*.*?(?:\*/|$)|` + // a comment
	`[:@$]?[\w\x{80}-\x{10ffff}][\w$\x{80}-\x{10ffff}]*|` + // a word or a parameter
	`.`)

// tokenize splits a user's SQL into tokens, and checks that it can be embedded in parentheses.
// Comments and a final semicolon become spaces. Names in double quotes get backticks instead, so
// that SQLite cannot read them as strings.
func tokenize(text string) (tokens []string, err error) {
	depth, sawSemicolon := 0, false
	for _, token := range tokenPattern.FindAllString(text, -1) {
		switch {
		case strings.HasPrefix(token, "--"), strings.HasPrefix(token, "/*"), strings.TrimSpace(token) == "":
			token = " "
		case token == ";":
			token, sawSemicolon = " ", true
		case sawSemicolon:
			return nil, errors.New("it has more than one statement")
		case token == "'", token == `"`, token == "`", token == "[", token == "\x00":
			return nil, errors.New("a quote is not closed")
		case token[0] == '"':
			token = sqlcode.QuoteName(strings.ReplaceAll(token[1:len(token)-1], `""`, `"`))
		case token == "(":
			depth++
		case token == ")":
			depth--
		}

		tokens = append(tokens, token)
		if depth < 0 {
			break
		}
	}

	if depth != 0 {
		return nil, errors.New("its parentheses do not match")
	}
	return tokens, nil
}

// timeArgumentIndex maps each of SQLite's date functions to the index of its time argument.
var timeArgumentIndex = map[string]int{
	"date":      0,
	"time":      0,
	"datetime":  0,
	"julianday": 0,
	"unixepoch": 0,
	"timediff":  0,
	"strftime":  1,
}

// readsClock reports whether the SQL depends on the current time or time zone. It does if it calls
// a date function with 'now', 'localtime' or 'utc', or without a time value.
func readsClock(tokens []string) bool {
	tokens = slices.DeleteFunc(slices.Clone(tokens), func(token string) bool { return token == " " })

	for i := 1; i < len(tokens); i++ {
		timeArgument, isDateFunction := timeArgumentIndex[strings.ToLower(strings.Trim(tokens[i-1], "`[]"))]
		if !isDateFunction || tokens[i] != "(" {
			continue
		}

		if dateCallReadsClock(tokens[i+1:], timeArgument) {
			return true
		}
	}
	return false
}

// dateCallReadsClock reports whether one call of a date function depends on the current time or
// time zone. tokens start after the call's opening parenthesis, and must include the closing one.
// timeArgument is the index of the argument with the time value. Without that value, SQLite uses
// 'now'.
func dateCallReadsClock(tokens []string, timeArgument int) bool {
	hasTimeValue := false
	depth, argument := 1, 0
	for i := 0; depth > 0; i++ {
		switch token := strings.ToLower(tokens[i]); {
		case token == "'now'", token == "'localtime'", token == "'utc'":
			return true
		case token == "(":
			depth++
		case token == ")":
			depth--
		case token == "," && depth == 1:
			argument++
		case argument == timeArgument && !strings.HasPrefix(token, "'subsec"): // 'subsec' implies 'now'.
			hasTimeValue = true
		}
	}
	return !hasTimeValue
}

// validateWhere returns Spec.Where in parentheses, or "" if it is not set. It rejects a condition
// whose result can change while the row stays the same, because no scan would notice the change.
func (r *tableReader) validateWhere(ctx context.Context, columns []string) (string, error) {
	if r.Where == "" {
		return "", nil
	}
	whereError := func(problem string) error {
		return r.tableError("has an invalid `where` expression: "+problem,
			"use only the row's own columns, without subqueries, the present time or random values, and restart")
	}

	tokens, err := tokenize(r.Where)
	if err != nil {
		return "", whereError(err.Error())
	}
	if readsClock(tokens) {
		return "", whereError("it depends on the time")
	}

	where := "(" + strings.Join(tokens, "") + ")"
	if err := checkAsPartialIndex(ctx, r.Table, columns, where); err != nil {
		return "", whereError(sqliteMessage(err))
	}
	return where, nil
}

// checkAsPartialIndex lets SQLite validate a condition, by creating a partial index on an empty
// in-memory table. Such an index has the same restrictions as capture. SQLite detects a use of the
// current time only when it evaluates a row, so readsClock checks that separately.
func checkAsPartialIndex(ctx context.Context, table string, columns []string, where string) error {
	db, err := sql.Open("sqlite", ":memory:")
	if err != nil {
		return err
	}
	defer db.Close()

	var quoted []string
	for _, name := range columns {
		quoted = append(quoted, sqlcode.QuoteName(name))
	}
	_, err = db.ExecContext(ctx, `CREATE TABLE `+sqlcode.QuoteName(table)+` (`+strings.Join(quoted, ", ")+`);
		CREATE INDEX `+sqlcode.QuoteName(table+" where")+` ON `+sqlcode.QuoteName(table)+` (`+quoted[0]+`) WHERE `+where)
	return err
}

// isSQLError reports whether err is SQLITE_ERROR, which SQLite returns for an invalid statement or
// a failed SQL function.
func isSQLError(err error) bool { return sqlcode.Of(err)&0xff == sqlite3.SQLITE_ERROR }

var driverBoilerplate = regexp.MustCompile(`^SQL logic error: | in partial index WHERE clauses| \(1\)$`)

// sqliteMessage returns SQLite's error message, without the parts that mean nothing to the user.
func sqliteMessage(err error) string { return driverBoilerplate.ReplaceAllString(err.Error(), "") }

// redactedMessage returns sqliteMessage, cut off before it may quote a value. The message is
// stored, and the value could come from a column that is not captured.
func redactedMessage(err error) string {
	text := sqliteMessage(err)
	if at := strings.IndexAny(text, `:'"`); at >= 0 {
		return strings.TrimSpace(text[:at])
	}
	return text
}
