package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/service/check"
	"outlog/internal/service/process"
	runner "outlog/internal/service/run"
	"outlog/internal/service/settings"
	"outlog/internal/source/intake"
	"outlog/internal/upkeep/health"
	"outlog/internal/upkeep/retention"
	"outlog/store"
)

// doctorCmd accepts the flags of run and serve, because it checks the settings too.
type doctorCmd struct {
	jsonFlag
	anyServiceFlags
	config *settings.Config
	isRun  bool // the directory belongs to `outlog run`
}

// doctorDocument is the output of doctor.
type doctorDocument struct {
	Healthy   bool            `json:"healthy"` // no finding needs attention
	Guarantee string          `json:"guarantee"`
	Places    []place         `json:"places"` // that the service writes to
	Versions  versions        `json:"versions"`
	Forecast  admin.Forecast  `json:"forecast"`
	Findings  []health.Reason `json:"findings"`
}

// Run examines the directory, whether or not a node is running. It leaves no files. It
// fails when a finding needs attention.
func (c *doctorCmd) Run(ctx context.Context, out output) error {
	var invalid error
	if c.config, invalid = c.find(); c.config == nil || c.config.Dir == "" || isUsage(invalid) {
		return invalid
	}
	text, _ := c.config.Guarantee()
	d := doctorDocument{Guarantee: text, Versions: readVersions(), Findings: c.examineSettings(invalid)}
	if unstarted := unstartedSite(c.config); unstarted != nil {
		d.Findings = append(d.Findings, unstarted...)
		c.isRun = true
	} else if err := c.examine(ctx, &d); err != nil {
		symptom, advice := health.OfError(err)
		if symptom == "" {
			return errors.Join(invalid, err)
		}
		d.Findings = append(d.Findings, health.Reason{Component: "database", Symptom: symptom, Severity: health.Problem, Detail: err.Error(), Advice: advice})
	}
	d.Places = placesOf(c.config)
	d.Findings = append(d.Findings, diagnosePlaces(d.Places)...)
	d.Healthy = true
	for i := range d.Findings {
		f := &d.Findings[i]
		f.Detail, f.Advice = c.config.Redact(f.Detail), c.config.Redact(inDir(f.Advice, c.config.Dir))
		d.Healthy = d.Healthy && f.Level() == health.OK
	}
	err := c.write(out.Out, d, func(w io.Writer) error { return d.print(w, c.isRun) })
	if err == nil && !d.Healthy {
		err = errReported
	}
	return err
}

func (c *doctorCmd) data() dataDir { return dataDir{c.config.Dir} }

// examineSettings turns the errors and warnings of the settings into findings.
func (c *doctorCmd) examineSettings(invalid error) []health.Reason {
	list := []health.Reason{}
	if invalid != nil {
		r := health.Reason{Component: "settings", Symptom: health.Settings, Severity: health.Problem,
			Detail: strings.ReplaceAll(invalid.Error(), "\n", "; "), Advice: "`outlog config` shows where each setting comes from"}
		_, running, _ := platform.OwnerOf(c.data().log().Database())
		if errs := settings.Errors(invalid); running && len(errs) > 0 && !slices.ContainsFunc(errs, func(e *settings.Error) bool { return !e.Unavailable }) {
			r.Symptom = health.Suspect
			r.Severity = health.Warning
			r.Advice = "ignore this if the service has its own variables or runs as another user; otherwise its next start fails"
		}
		list = append(list, r)
	}
	list = append(list, suspectSettings(c.config.Warnings)...)
	if err := process.IgnoredVariables(); err != nil {
		list = append(list, health.Reason{Component: "settings", Symptom: health.Ignored, Severity: health.Warning,
			Detail: strings.ReplaceAll(err.Error(), "\n", "; "), Advice: "if it is meant for other programs, leave it; else see docs/reference/metrics.md, Tracing"})
	}
	return list
}

func suspectSettings(warnings []string) (list []health.Reason) {
	for _, warning := range warnings {
		list = append(list, health.Reason{Component: "settings", Symptom: health.Suspect, Severity: health.Warning, Detail: warning, Advice: "change the setting if this is not what you meant"})
	}
	return list
}

// examine completes the document with what directory and node say.
func (c *doctorCmd) examine(ctx context.Context, d *doctorDocument) error {
	db, err := c.data().log().OpenReader(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	s, err := (&statusCmd{dataDir: c.data(), tokenFlag: tokenFlag{c.config.Access.Token}, config: &runner.Config{Config: c.config}}).read(ctx, db)
	if err != nil {
		return err
	}
	c.isRun = s.Run
	if s.Running != nil {
		d.Guarantee = s.Running.Guarantee // of the settings it was started with
	}
	growth, err := admin.ReadGrowth(ctx, db)
	if err != nil {
		return err
	}
	u := admin.Usage{Used: s.Bytes.Database + s.Bytes.Stream, Events: s.Head - s.PrunedThrough, Free: s.Bytes.Free,
		Retention: c.config.Retention, Forget: c.config.Forget, RetentionBytes: c.config.RetentionBytes, MaxDisk: c.config.MaxDisk}
	if u.Records, u.Recorded, err = retention.MeasureRecords(ctx, db.Reader()); err != nil {
		return err
	}
	if u.Recorded == 0 || u.Forget == 0 {
		u.Recorded = s.Head
	}
	if s.awaitsTarget() && (u.Retention > 0 || u.RetentionBytes > 0) {
		u.Retention, u.RetentionBytes = 0, 0
		d.Findings = append(d.Findings, health.Reason{Component: "pruning", Symptom: health.Pruning, Severity: health.Warning,
			Detail: s.HeldBy.String() + ", so retention keeps them", Advice: retention.UnofferedAdvice})
	}
	d.Forecast = growth.Forecast(u)
	rows, err := unofferedRows(ctx, db)
	if err != nil {
		return err
	}
	d.Findings = append(d.Findings, rows...)
	unmatched, err := check.SuspectFilters(ctx, db, c.config.Targets)
	if err != nil {
		return err
	}
	unmatched = slices.DeleteFunc(unmatched, func(warning string) bool { // a running service reports some itself
		return slices.ContainsFunc(s.Health, func(r health.Reason) bool { return r.Detail == warning })
	})
	d.Findings = append(d.Findings, suspectSettings(unmatched)...)
	other, err := program(ctx, db)
	if err != nil {
		return err
	}
	d.Findings = append(d.Findings, diagnose(s, d.Forecast, other)...)
	for _, look := range []func(context.Context, *store.DB) (*health.Reason, error){c.checkPages, c.checkTypes, c.checkClock, c.checkModes} {
		f, err := look(ctx, db)
		if err != nil {
			return err
		}
		if f != nil {
			d.Findings = append(d.Findings, *f)
		}
	}
	return nil
}

// unofferedRows reports the rows that stay in the application's tables because no target was offered their events.
func unofferedRows(ctx context.Context, db *store.DB) (list []health.Reason, err error) {
	if current, err := intake.Current(ctx, db); err != nil || !current {
		return nil, err
	}
	files, err := intake.KnownSources(ctx, db)
	for i := 0; i < len(files) && err == nil; i++ {
		var n int64
		if _, n, err = files[i].Remaining(ctx, db); n > 0 && !files[i].Keep {
			list = append(list, health.Reason{Component: "source " + files[i].Path, Symptom: health.Kept, Severity: health.Warning,
				Detail: human.Count(n, "row stays", "rows stay") + ", because no target was offered the events",
				Advice: "a new target with `from: beginning` gets those that are still in the log; delete the rows yourself if no target needs them"})
		}
	}
	return list, err
}

// checkPages runs SQLite's quick check. Cost: it reads the whole file.
func (c *doctorCmd) checkPages(ctx context.Context, db *store.DB) (*health.Reason, error) {
	var first string
	err := db.Reader().QueryRowContext(ctx, `PRAGMA quick_check(1)`).Scan(&first)
	if store.Code(err)&0xff == sqlite3.SQLITE_ERROR {
		return nil, nil // a table needs a collation or function of the application: it cannot be checked here
	}
	if err != nil || first == "ok" {
		return nil, err
	}
	return &health.Reason{Component: "database", Symptom: health.Damaged, Severity: health.Problem, Detail: first, Advice: health.AdviceDamaged}, nil
}

// checkTypes reports the types of recent events that no consumer has a route for.
func (c *doctorCmd) checkTypes(ctx context.Context, db *store.DB) (*health.Reason, error) {
	var types string
	err := db.Reader().QueryRowContext(ctx, `SELECT coalesce(group_concat(e.type, ', '), '') FROM (
			SELECT DISTINCT type FROM (SELECT type FROM outbox ORDER BY position DESC LIMIT 10000) ORDER BY type) e
		WHERE EXISTS (SELECT 1 FROM outlog_consumers)
			AND NOT EXISTS (SELECT 1 FROM outlog_consumers c WHERE `+consumer.Takes("e.type", "c.types")+`)`).Scan(&types)
	if err != nil || types == "" {
		return nil, err
	}
	r := &health.Reason{Component: "consumers", Symptom: health.Untaken, Severity: health.Warning, Detail: "no consumer has a route for " + types,
		Advice: "compare the spelling where events are appended and handled; ignore this if only other readers of the stream want them"}
	if c.isRun {
		r.Detail, r.Advice = "no target receives events of type "+types, "compare the spelling in your application with the targets' types; ignore this if you do not want them delivered"
	}
	return r, nil
}

// checkClock compares the clock with the last event's time.
func (c *doctorCmd) checkClock(ctx context.Context, db *store.DB) (*health.Reason, error) {
	var ahead int64 // microseconds
	err := db.Reader().QueryRowContext(ctx, `SELECT coalesce((SELECT created_at FROM outbox ORDER BY position DESC LIMIT 1), 0) - ?`, db.Now().UnixMicro()).Scan(&ahead)
	if err != nil || ahead < time.Minute.Microseconds() {
		return nil, err
	}
	return &health.Reason{Component: "clock", Symptom: health.Clock, Severity: health.Warning,
		Detail: fmt.Sprintf("the last event was committed %s in the future", human.Duration(time.Duration(ahead)*time.Microsecond)), Advice: platform.BySystem("`timedatectl status`", "`sntp time.apple.com`", "`w32tm /query /status`") + " shows whether the clock is synchronised"}, nil
}

// checkModes reports a directory that other users may enter.
func (c *doctorCmd) checkModes(context.Context, *store.DB) (*health.Reason, error) {
	dir := c.data().log().Folder()
	info, err := os.Stat(dir)
	if err != nil || runtime.GOOS == "windows" || info.Mode().Perm()&0o077 == 0 {
		return nil, err
	}
	return &health.Reason{Component: "directory", Symptom: health.Modes, Severity: health.Warning,
		Detail: fmt.Sprintf("%s has mode %#o", dir, info.Mode().Perm()), Advice: "`chmod 700 " + human.Word(dir) + "`"}, nil
}

func (d *doctorDocument) print(w io.Writer, isRun bool) error {
	t := newTable(w)
	fmt.Fprintf(t, "guarantee\t%s\n", d.Guarantee)
	fmt.Fprintf(t, "version\toutlog %s, SQLite %s, nats-server %s\n", d.Versions.Version, d.Versions.SQLite, d.Versions.NATSServer)
	fmt.Fprintf(t, "file system\t%s\n", placesText(d.Places))
	fmt.Fprintf(t, "disk\t%s\n", forecastText(d.Forecast))
	for _, f := range d.Findings {
		if isRun && f.Component == "consumers" {
			f.Component = "targets"
		}
		text := f.String()
		if isRun {
			text = admin.ByName(f.Component, text)
		}
		fmt.Fprintf(t, "\n%s\t%s\n\t%s\n\tsee docs/reference/troubleshooting.md: %s\n", label(f), human.Printable(text), f.Advice, f.Symptom)
	}
	if len(d.Findings) == 0 {
		fmt.Fprint(t, "\nhealthy\tnothing to do\n")
	}
	return t.Flush()
}

func forecastText(f admin.Forecast) string {
	rate, full := human.Size(f.BytesPerHour), "the disk is full"
	if f.MaxDisk {
		full = "max_disk is reached"
	}
	switch {
	case f.Estimate > 0 && f.Estimate < time.Second:
		return full
	case f.Full > 0:
		return fmt.Sprintf("at %s/h %s in %s", rate, full, human.Duration(f.Full))
	case f.Estimate > 0:
		return fmt.Sprintf("at %s/h %s in %s, if the rate of this short time lasts", rate, full, human.Duration(f.Estimate))
	case f.BytesPerHour == 0:
		return "too few recent events to predict when it will be full"
	}
	return fmt.Sprintf("at %s/h the disk is not expected to fill", rate)
}
