package cli

import (
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/alecthomas/kong"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/cli/locate"
)

// dataDir is the flag of all commands that work on an existing directory.
type dataDir struct {
	Dir string `default:"${dir}" predictor:"dir" placeholder:"DIR" help:"Data directory. You can also give the application's SQLite file, or the database of a Go program that embeds outlog (${default})."`

	carrier Program
}

func (d *dataDir) setCarrier(program Program) { d.carrier = program }

func (d dataDir) hintDir() string { return d.carrier.hintDir(d.Dir) }

func (d dataDir) log() locate.Log { return locate.Log(d.Dir) }

// checkDefaultDir checks the automatically chosen data directory, if the user has given neither
// --dir nor --file.
func checkDefaultDir(command *kong.Context, w io.Writer) error {
	dir := findFlag(command.Selected(), "dir")
	if dir == nil || dir.Default == "" {
		return nil
	}

	file := findFlag(command.Selected(), "file")
	isExplicit := isFlagSet(command, dir) || (file != nil && isFlagSet(command, file))
	if isExplicit {
		return nil
	}
	return checkChosenDir(w, locate.Request{}, dir.Default)
}

// checkChosenDir prints a warning if an automatically chosen data directory may be the wrong
// one. It returns an error if the command must not use the directory.
func checkChosenDir(w io.Writer, request locate.Request, dir string) error {
	warning, err := request.AmbiguityWarning(dir)
	if warning != "" {
		fmt.Fprintln(w, "outlog:", human.Printable(warning))
	}
	return err
}

// dirOf returns the data directory of a parsed command line.
func dirOf(command *kong.Context) string {
	for _, f := range command.Selected().Flags {
		if f.Name == "dir" {
			return f.Target.String()
		}
	}
	return locate.DefaultDir()
}

// createEmptyDir creates the directory that a command writes to. It accepts an existing
// directory only if that is empty. If name is "", it creates a temporary directory.
func createEmptyDir(command, name string) (dir string, isTemporary bool, err error) {
	if name == "" {
		dir, err = os.MkdirTemp("", "outlog-"+command+"-") // Its mode is 0700 too.
		return dir, true, err
	}

	if dir, err = filepath.Abs(name); err != nil {
		return "", false, err
	}
	if err := platform.MkdirAllPrivate(dir); err != nil {
		return "", false, err
	}

	entries, err := os.ReadDir(dir)
	if err != nil {
		return dir, false, err
	}
	isEmptyVolume := len(entries) == 1 && entries[0].Name() == "lost+found"
	if len(entries) > 0 && !isEmptyVolume {
		return dir, false, fmt.Errorf("%s is not empty; give %s a directory of its own", dir, command)
	}
	return dir, false, nil
}
