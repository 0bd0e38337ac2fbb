package capture

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"outlog/internal/appfile"
	"outlog/internal/intake"
	"outlog/store"
)

// This file reads tables without a copy, for `outlog init` and `outlog check`.

// Usable returns an *appfile.TableError if a table cannot be captured as specified. A table that
// is missing, or a file that cannot be read, is no such error.
func Usable(ctx context.Context, file *appfile.Reader, spec Spec) error {
	s := newSource(file, spec, nil)
	if err := s.read(ctx, nil); errors.Is(err, appfile.ErrTable) {
		return err
	}
	return nil
}

// Measurement is the result of a scan that stores nothing.
type Measurement struct {
	Rows    int64
	Took    time.Duration
	Columns []string // that are captured
	Others  []string // that are not
}

// Measure reads a table as a scan does. all are the columns that Spec.All stands for, or nil.
func Measure(ctx context.Context, file *appfile.Reader, spec Spec, all []string) (m Measurement, err error) {
	s := newSource(file, spec, all)
	if err := s.read(ctx, nil); err != nil {
		return m, err
	}
	m.Columns, m.Others = s.shape.Columns, s.shape.others
	meter := startMeter()
	err = s.walk(ctx, s.shape, func(c *chunk) error {
		m.Rows += int64(c.len())
		return nil
	})
	m.Took = meter.cost(0)
	return m, err
}

// Delays returns how long after a commit its event is in the log, given the time that a scan of all
// tables of the file takes: when the file was idle before, and at most when it is busy.
func Delays(scan time.Duration) (idle, busy time.Duration) {
	return gather + scan, max(gather, restFactor*scan) + 2*scan
}

// Candidate is a table of an application's file.
type Candidate struct {
	Name    string
	Rows    int64
	Key     []string
	Columns []string // without those of the key
	Problem string   // why it cannot be captured, "" if it can
}

// Candidates lists the tables of a file, without those that belong to SQLite.
func Candidates(ctx context.Context, file *appfile.Reader) (list []Candidate, err error) {
	names, err := TableNames(ctx, file)
	for i := 0; i < len(names) && err == nil; i++ {
		c, s := Candidate{Name: names[i]}, newSource(file, Spec{Table: names[i], All: true}, nil)
		err = s.read(ctx, func(ctx context.Context, at appfile.Snapshot) error {
			return at.QueryRowContext(ctx, `SELECT count(*) FROM `+quote(c.Name)).Scan(&c.Rows)
		})
		if unfit, ok := errors.AsType[*appfile.TableError](err); ok {
			c.Problem, err = unfit.Problem, nil
		} else if err == nil {
			c.Key, c.Columns = s.shape.Columns[:s.shape.Keys], s.shape.Columns[s.shape.Keys:]
		}
		list = append(list, c)
	}
	return list, err
}

// storesVirtual matches the last part of the name of a table that holds the data of a virtual table.
var storesVirtual = regexp.MustCompile(`_(config|content|data|docsize|idx|node|parent|rowid|segdir|segments|stat)$`)

// TableNames returns the names of the application's tables.
func TableNames(ctx context.Context, file *appfile.Reader) (names []string, err error) {
	const tables = `SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite\_%' ESCAPE '\'`
	var virtual []string
	err = intake.WhileBusy(ctx, func() error {
		return file.Read(ctx, func(ctx context.Context, at appfile.Snapshot) (err error) {
			if names, err = store.All(ctx, at, scanText, tables+` ORDER BY name`); err == nil {
				virtual, err = store.All(ctx, at, scanText, tables+` AND rootpage = 0`)
			}
			return err
		})
	})
	return slices.DeleteFunc(names, func(name string) bool {
		suffix := storesVirtual.FindString(name)
		return suffix != "" && slices.Contains(virtual, strings.TrimSuffix(name, suffix))
	}), err
}

var (
	wordStart  = regexp.MustCompile(`([a-z0-9])([A-Z])`)
	secretName = regexp.MustCompile(`passw|passphrase|passcode|secret|token|credential|cookie|session|apikey|privatekey|` +
		`(^|[^a-z])(pw|pwd|pass|pin|salt|hash|hashed|digest|otp|totp|2fa|mfa|keys?|jwt|nonce|encrypted|recovery|ssn|cvv|iban)($|[^a-z])`)
)

// Secret returns the names that look secret.
func Secret(names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !LooksSecret(name) })
}

// LooksSecret reports whether the name of a column or a table suggests that it holds secrets.
func LooksSecret(name string) bool {
	return secretName.MatchString(strings.ToLower(wordStart.ReplaceAllString(name, "${1}_$2")))
}
