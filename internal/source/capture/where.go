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

// token matches a string, a quoted name, a comment, a word or parameter, or any other character.
var token = regexp.MustCompile(`(?s)(?:'[^']*')+|(?:"[^"]*")+|(?:` + "`[^`]*`" + `)+|\[[^\]]*\]|--[^\n]*|/\*.*?(?:\*/|$)|[:@$]?[\w\x{80}-\x{10ffff}][\w$\x{80}-\x{10ffff}]*|.`)

// tokensOf splits SQL that is to stand between parentheses. It leaves out comments and a final
// semicolon, and makes each name in double quotes one that cannot be read as a string.
func tokensOf(text string) (tokens []string, err error) {
	depth, ended := 0, false
	for _, t := range token.FindAllString(text, -1) {
		switch {
		case strings.HasPrefix(t, "--"), strings.HasPrefix(t, "/*"), strings.TrimSpace(t) == "":
			t = " "
		case t == ";":
			t, ended = " ", true
		case ended:
			return nil, errors.New("it has more than one statement")
		case t == "'", t == `"`, t == "`", t == "[", t == "\x00":
			return nil, errors.New("a quote is not closed")
		case t[0] == '"':
			t = quote(strings.ReplaceAll(t[1:len(t)-1], `""`, `"`))
		case t == "(":
			depth++
		case t == ")":
			depth--
		}
		tokens = append(tokens, t)
		if depth < 0 {
			break
		}
	}
	if depth != 0 {
		return nil, errors.New("its parentheses do not match")
	}
	return tokens, nil
}

// dateFunctions has the place of the time value among each date function's arguments.
var dateFunctions = map[string]int{"date": 0, "time": 0, "datetime": 0, "julianday": 0, "unixepoch": 0, "timediff": 0, "strftime": 1}

// readsClock reports whether some tokens call a date function without a time value, or with the
// present time or the time zone among its arguments.
func readsClock(tokens []string) bool {
	tokens = slices.DeleteFunc(slices.Clone(tokens), func(t string) bool { return t == " " })
	for i := 1; i < len(tokens); i++ {
		place, ok := dateFunctions[strings.ToLower(strings.Trim(tokens[i-1], "`[]"))]
		if !ok || tokens[i] != "(" {
			continue
		}
		timed := false
		depth, argument := 1, 0
		for j := i + 1; depth > 0; j++ { // the parentheses match
			switch t := strings.ToLower(tokens[j]); {
			case t == "'now'", t == "'localtime'", t == "'utc'":
				return true
			case t == "(":
				depth++
			case t == ")":
				depth--
			case t == "," && depth == 1:
				argument++
			case argument == place && !strings.HasPrefix(t, "'subsec"):
				timed = true
			}
		}
		if !timed {
			return true
		}
	}
	return false
}

// condition returns Spec.Where in parentheses, or "". It refuses a condition whose result can
// change while its row does not, because no scan would notice that.
func (s *source) condition(ctx context.Context, columns []string) (string, error) {
	if s.Where == "" {
		return "", nil
	}
	tokens, err := tokensOf(s.Where)
	where := "(" + strings.Join(tokens, "") + ")"
	if err == nil && readsClock(tokens) {
		err = errors.New("it depends on the time")
	} else if err == nil {
		err = tryAsIndex(ctx, s.Table, columns, where)
	}
	if err != nil {
		return "", s.unfit("cannot be filtered by where: "+sqliteMessage(err), "use only the row's own columns, without subqueries, the present time or random values, and restart")
	}
	return where, nil
}

// tryAsIndex makes a partial index on an empty table in memory. SQLite asks the same of such an
// index's condition as capture does, but finds a use of the time only when a row evaluates it.
func tryAsIndex(ctx context.Context, table string, columns []string, where string) error {
	db, err := sql.Open("sqlite", ":memory:")
	if err != nil {
		return err
	}
	defer db.Close()
	var quoted []string
	for _, name := range columns {
		quoted = append(quoted, quote(name))
	}
	_, err = db.ExecContext(ctx, `CREATE TABLE `+quote(table)+` (`+strings.Join(quoted, ", ")+`);
		CREATE INDEX `+quote(table+" where")+` ON `+quote(table)+` (`+quoted[0]+`) WHERE `+where)
	return err
}

var driverWords = regexp.MustCompile(`^SQL logic error: | in partial index WHERE clauses| \(1\)$`)

// sqliteMessage returns SQLite's own words for a mistake in a statement.
func sqliteMessage(err error) string { return driverWords.ReplaceAllString(err.Error(), "") }

// withoutValues returns SQLite's words for a statement that has failed for some row, up to where they
// may quote a value. That could be from a column that is not captured, and the text is stored.
func withoutValues(err error) string {
	text := sqliteMessage(err)
	if at := strings.IndexAny(text, `:'"`); at >= 0 {
		return strings.TrimSpace(text[:at])
	}
	return text
}
