package capture

import (
	"context"
	"database/sql"
	"errors"
	"regexp"
	"slices"
	"strings"
)

// This file checks the SQL that a user writes.

// tokenPattern matches a string, a quoted name, a comment, a word or parameter, or any other character.
var tokenPattern = regexp.MustCompile(`(?s)(?:'[^']*')+|(?:"[^"]*")+|(?:` + "`[^`]*`" + `)+|\[[^\]]*\]|--[^\n]*|/\*.*?(?:\*/|$)|[:@$]?[\w\x{80}-\x{10ffff}][\w$\x{80}-\x{10ffff}]*|.`)

// tokenize splits SQL that is to stand between parentheses. It leaves out comments and a final
// semicolon, and makes each name in double quotes one that cannot be read as a string.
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
			token = quoteName(strings.ReplaceAll(token[1:len(token)-1], `""`, `"`))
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

// timeArgumentIndex has the place of the time value among each date function's arguments.
var timeArgumentIndex = map[string]int{"date": 0, "time": 0, "datetime": 0, "julianday": 0, "unixepoch": 0, "timediff": 0, "strftime": 1}

// readsClock reports whether some tokens call a date function without a time value, or with the
// present time or the time zone among its arguments.
func readsClock(tokens []string) bool {
	tokens = slices.DeleteFunc(slices.Clone(tokens), func(token string) bool { return token == " " })
	for i := 1; i < len(tokens); i++ {
		timeArgument, isDateFunction := timeArgumentIndex[strings.ToLower(strings.Trim(tokens[i-1], "`[]"))]
		if !isDateFunction || tokens[i] != "(" {
			continue
		}
		hasTimeValue := false
		depth, argument := 1, 0
		for j := i + 1; depth > 0; j++ { // the parentheses match
			switch token := strings.ToLower(tokens[j]); {
			case token == "'now'", token == "'localtime'", token == "'utc'":
				return true
			case token == "(":
				depth++
			case token == ")":
				depth--
			case token == "," && depth == 1:
				argument++
			case argument == timeArgument && !strings.HasPrefix(token, "'subsec"):
				hasTimeValue = true
			}
		}
		if !hasTimeValue {
			return true
		}
	}
	return false
}

// validateWhere returns Spec.Where in parentheses, or "". It refuses a condition whose result can
// change while its row does not, because no scan would notice that.
func (r *tableReader) validateWhere(ctx context.Context, columns []string) (string, error) {
	if r.Where == "" {
		return "", nil
	}
	tokens, err := tokenize(r.Where)
	where := "(" + strings.Join(tokens, "") + ")"
	if err == nil && readsClock(tokens) {
		err = errors.New("it depends on the time")
	} else if err == nil {
		err = checkAsPartialIndex(ctx, r.Table, columns, where)
	}
	if err != nil {
		return "", r.tableError("cannot be filtered by where: "+sqliteMessage(err), "use only the row's own columns, without subqueries, the present time or random values, and restart")
	}
	return where, nil
}

// checkAsPartialIndex makes a partial index on an empty table in memory. SQLite asks the same of such an
// index's condition as capture does, but finds a use of the time only when a row evaluates it.
func checkAsPartialIndex(ctx context.Context, table string, columns []string, where string) error {
	db, err := sql.Open("sqlite", ":memory:")
	if err != nil {
		return err
	}
	defer db.Close()
	var quoted []string
	for _, name := range columns {
		quoted = append(quoted, quoteName(name))
	}
	_, err = db.ExecContext(ctx, `CREATE TABLE `+quoteName(table)+` (`+strings.Join(quoted, ", ")+`);
		CREATE INDEX `+quoteName(table+" where")+` ON `+quoteName(table)+` (`+quoted[0]+`) WHERE `+where)
	return err
}

var driverBoilerplate = regexp.MustCompile(`^SQL logic error: | in partial index WHERE clauses| \(1\)$`)

// sqliteMessage returns SQLite's own words for a mistake in a statement.
func sqliteMessage(err error) string { return driverBoilerplate.ReplaceAllString(err.Error(), "") }

// redactedMessage returns SQLite's words for a statement that has failed for some row, up to where they
// may quote a value. That could be from a column that is not captured, and the text is stored.
func redactedMessage(err error) string {
	text := sqliteMessage(err)
	if at := strings.IndexAny(text, `:'"`); at >= 0 {
		return strings.TrimSpace(text[:at])
	}
	return text
}
