package cli

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/alecthomas/kong"

	"outlog/internal/base/platform"
	"outlog/internal/cli/locate"
)

// DataDir is the flag of all commands that work on an existing directory.
type DataDir struct {
	Dir string `default:"${dir}" predictor:"dir" placeholder:"DIR" help:"Data directory. You can also give the application's SQLite file, or the database of a Go program that embeds outlog (${default})."`

	carrier Program
}

func (d *DataDir) setCarrier(program Program) { d.carrier = program }

func (d DataDir) HintDir() string { return d.carrier.HintDir(d.Dir) }

func (d DataDir) Log() locate.Log { return d.carrier.Log(d.Dir) }

// dirOf returns the data directory of a parsed command line.
func (p Program) dirOf(command *kong.Context) string {
	for _, f := range command.Selected().Flags {
		if f.Name == "dir" {
			return f.Target.String()
		}
	}
	return p.defaultDir()
}

// CreateEmptyDir creates the directory that a command writes to. It accepts an existing
// directory only if that is empty. If name is "", it creates a temporary directory.
func CreateEmptyDir(command, name string) (dir string, isTemporary bool, err error) {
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
