package standalone

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/cli"
	"outlog/internal/cli/terminal"
	"outlog/internal/engine/delivery"
	runner "outlog/internal/run"
	"outlog/internal/run/appfile"
	"outlog/internal/run/claims"
	"outlog/internal/run/intake"
	"outlog/store"
)

// trimCmd deletes the delivered rows that `outlog run` leaves in the application's table.
type trimCmd struct {
	cli.DataDir
	cli.JSONFlag
	Table string `placeholder:"NAME" help:"Trim a file only if its outbox table has this name. Default: the table that outlog run reads."`
}

// Run trims each of the application's files, whether or not the service is running.
func (c *trimCmd) Run(ctx context.Context, out cli.Output, config *runner.Config) error {
	db, err := c.Log().OpenWriter(ctx)
	if err != nil {
		return err
	}
	defer db.Close()

	files, err := knownFiles(ctx, db)
	if err != nil {
		return err
	}
	var proof *delivery.Proof
	if len(files) > 0 {
		if proof, err = intake.Prove(ctx, db); err != nil {
			return err
		}
	}

	trimmed := []trimmedFile{}
	var errs []error // An error in one file does not stop the trimming of the others.
	for _, source := range files {
		if config != nil && config.RemoveRows != nil {
			source.KeepsRows = !*config.RemoveRows
		}
		allowNetworkFS := config != nil && config.AllowNetworkFS
		removed, skipReason, err := c.trimFile(ctx, db, source, proof, allowNetworkFS)
		if err != nil {
			errs = append(errs, trimError(source.Path, removed, err))
			continue
		}
		if skipReason != "" {
			fmt.Fprintf(out.Err, "%s: no rows removed, because %s\n",
				human.Printable(source.Path), human.Printable(skipReason))
			continue
		}

		unfinished, unoffered, err := source.Remaining(ctx, db)
		if err != nil {
			return err
		}
		trimmed = append(trimmed, trimmedFile{source.Path, removed, unfinished, unoffered})
	}
	if len(errs) > 0 {
		return errors.Join(errs...)
	}

	if c.JSON {
		return terminal.WriteJSON(out.Out, trimDocument{trimmed})
	}
	if len(files) == 0 {
		fmt.Fprintln(out.Out, "this data directory has not read any outbox table, so there is nothing to trim")
	}
	for _, f := range trimmed {
		f.print(out.Out, c.HintDir())
	}
	return nil
}

// trimError adds to err how many rows of a file were removed before the failure.
func trimError(path string, removed int64, err error) error {
	if removed == 0 {
		return fmt.Errorf("no rows were removed from %s: %w", path, err)
	}
	return fmt.Errorf("%s: %s removed, then: %w", path, human.Count(removed, "row", "rows"), err)
}

// trimDocument is the output of --json.
type trimDocument struct {
	Trimmed []trimmedFile `json:"trimmed"`
}

type trimmedFile struct {
	File string `json:"file"`
	Rows int64  `json:"rows"`

	// These count the rows that stay, because a target has not finished their events, or because no
	// target was offered them.
	unfinished, unoffered int64
}

func (f trimmedFile) print(w io.Writer, dir string) {
	path := human.Printable(f.File)
	fmt.Fprintf(w, "%s: %s removed\n", path, human.Count(f.Rows, "row", "rows"))

	if f.unfinished > 0 {
		fmt.Fprintf(w, "%s: %s, because a target has yet to finish the same or an earlier event; "+
			"%s shows what waits, and a delivery may take a few seconds to count\n",
			path, human.Count(f.unfinished, "row stays", "rows stay"), cli.WithDirFlag("`outlog status`", dir))
	}
	if f.unoffered > 0 {
		fmt.Fprintf(w, "%s: %s, because no target was offered the events; "+
			"a new target with `from: beginning` gets those that are still in the log\n",
			path, human.Count(f.unoffered, "row stays", "rows stay"))
	}
}

// knownFiles lists the files whose rows a log has imported.
func knownFiles(ctx context.Context, db *store.Engine) ([]intake.KnownSource, error) {
	if !db.IsRunLog() {
		return nil, nil
	}
	return intake.KnownSources(ctx, db)
}

// trimFile deletes the finished rows of one file. If it skips the file, skipReason says why.
func (c *trimCmd) trimFile(
	ctx context.Context, db *store.Engine, source intake.KnownSource, proof *delivery.Proof, allowNetworkFS bool,
) (removed int64, skipReason string, err error) {
	otherDir := claims.OtherDir(source.Path, source.Layout.Table, filepath.Dir(db.Path()))
	switch {
	case source.KeepsRows:
		return 0, "remove_rows is false", nil
	case source.Foreign:
		return 0, "this data directory is a copy, and the file belongs to the original; " +
			"if the copy replaces it, start `outlog run` once", nil
	case otherDir != "":
		return 0, "the targets of the data directory " + otherDir + " need them too; " + claims.OtherDirAdvice, nil
	case c.Table != "" && !strings.EqualFold(c.Table, source.Layout.Table):
		return 0, "outlog reads its table " + source.Layout.Table + ", not " + c.Table, nil
	}

	file, err := appfile.New(appfile.Options{
		Path:           source.Path,
		Table:          source.Layout.Table,
		Columns:        source.Layout.Columns,
		AllowNetworkFS: allowNetworkFS,
		Trim:           true,
	})
	if err != nil {
		return 0, "", err
	}
	removed, err = intake.Trim(ctx, db, source, file, proof)
	err = errors.Join(err, file.Close())
	if errors.Is(err, intake.ErrAbsent) {
		return removed, err.Error(), nil
	}
	return removed, "", err
}
