package installation

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"slices"

	"outlog/internal/base/human"
	"outlog/internal/cli/locate"
	"outlog/internal/cli/sidecar"
	"outlog/internal/health"
	"outlog/internal/run"
	"outlog/internal/run/appfile"
	"outlog/internal/run/check"
	"outlog/internal/run/intake"
	"outlog/internal/run/settings"
	"outlog/store"
)

// Log returns the log at a path, as the outlog binary sees it.
func Log(path string) locate.Log { return locate.Log{Path: path, Sidecar: Sidecar{}} }

// Describe returns what the shared commands need of a configuration. It returns nil for nil.
func Describe(c *run.Config) *sidecar.Settings {
	if c == nil {
		return nil
	}

	s := &sidecar.Settings{
		Dir:           c.Dir,
		ReplicaURL:    c.Replica.URL,
		MaxDisk:       c.MaxDisk,
		HasArchive:    c.IsSet("archive"),
		Targets:       c.Targets,
		Files:         c.Files(),
		Table:         c.Table,
		HideVariables: c.Redact,
		Lockouts:      func() []health.Reason { return check.Lockouts(c.Config) },
		AppFiles:      c.AppFilesForCommand,
	}
	if c.Access.Token != settings.HiddenSecret {
		s.Token = c.Access.Token
	}
	for _, captured := range c.Capture {
		s.CapturedTables = append(s.CapturedTables, captured.Table)
	}
	if c.Pattern != nil {
		s.Tenants = &sidecar.Tenants{Files: c.TenantFiles, PathOf: c.Pattern.PathOf}
	}
	return s
}

// Sidecar implements sidecar.Service, which documents its methods.
type Sidecar struct{}

func (Sidecar) WhyWaiting(dir string) *health.Reason { return run.WhyWaiting(dir) }
func (Sidecar) UsesArchive(dir string) bool          { return run.UsesArchive(dir) }
func (Sidecar) ImportCheck() store.Check             { return intake.Check }

func (Sidecar) RefreshPreconditions(ctx context.Context, db *store.Engine) error {
	return run.RefreshPreconditions(ctx, db)
}

// ExplainOpenError recognizes a damaged log. It also replaces the advice to create a missing log, if the user has
// probably meant another directory.
func (Sidecar) ExplainOpenError(path, dir string, err error) error {
	if dir != "" {
		err = run.ClassifyOpenError(dir, err)
	}
	if !errors.Is(err, store.ErrMissing) {
		return err
	}

	foundNothing := path == locate.FallbackDir && localConfigFile() == "" && len(localLogDirs()) == 0
	if foundNothing {
		// The packaged unit's reload gets here if the installed file does not say where its log is.
		if _, err := run.FindDir(InstalledFile); len(settings.Errors(err)) > 0 {
			return err
		}
		return locate.ErrNothingHere
	}

	// The user may have named the project's folder instead of the data directory inside it.
	if dirs := run.DirsUsedBy(filepath.Join(path, run.FileName)); len(dirs) > 0 {
		return fmt.Errorf("%s is not a data directory, but has one; give --dir %s", path, dirs[0])
	}
	return err
}

func (Sidecar) CountTenants(
	ctx context.Context, db *store.Engine, reasons []health.Reason, config *sidecar.Settings,
) (map[string]int64, error) {
	stored, err := intake.ListTenants(ctx, db)
	if err != nil {
		return nil, err
	}

	counts := map[string]int64{}
	for _, t := range run.TenantsWithHealth(stored, reasons, config.Redact) {
		counts[string(t.State)]++
	}
	return counts, nil
}

func (Sidecar) KeptRows(ctx context.Context, db *store.Engine) (findings []health.Reason, err error) {
	files, err := intake.KnownSources(ctx, db)
	if err != nil {
		return nil, err
	}

	for _, file := range files {
		_, unoffered, err := file.Remaining(ctx, db)
		if err != nil {
			return findings, err
		}
		if unoffered > 0 && !file.KeepsRows {
			findings = append(findings, health.RowsKept.Reason(health.Stage(health.SourceStage, file.Path),
				human.Count(unoffered, "row stays", "rows stay")+", because no target was offered the events",
				"a new target with `from: beginning` gets those that are still in the log; "+
					"delete the rows yourself if no target needs them"))
		}
	}
	return findings, nil
}

func (Sidecar) DeletedRows(ctx context.Context, path, layoutJSON string, numbers []int64) (isDeleted map[int64]bool, err error) {
	var layout intake.Layout
	if err := json.Unmarshal([]byte(cmp.Or(layoutJSON, "{}")), &layout); err != nil {
		return nil, err
	}
	file, err := appfile.New(appfile.Options{
		Path: path, Table: layout.Table, Columns: layout.Columns, AllowNetworkFS: true, Trim: true,
	})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()

	end, err := file.Follow(ctx, math.MaxInt64)
	if err != nil {
		return nil, err
	}

	// outlog never deletes the newest row, so a file without a later one is older than the log, or another one.
	numbers = slices.DeleteFunc(slices.Clone(numbers), func(number int64) bool { return number >= end.Last })
	isDeleted = map[int64]bool{}
	for len(numbers) > 0 {
		const rowsPerRead = 500
		rows, err := file.Find(ctx, numbers[:min(len(numbers), rowsPerRead)])
		if err != nil {
			return nil, err
		}
		for i, row := range rows {
			isDeleted[numbers[i]] = row == nil
		}
		numbers = numbers[len(rows):]
	}
	return isDeleted, nil
}
