package cli

import (
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/alecthomas/kong"

	"outlog/internal/base/human"
	"outlog/internal/service/locate"
)

// dataDir is the flag of all commands that work on an existing directory.
type dataDir struct {
	Dir string `aliases:"db" default:"${dir}" predictor:"dir" placeholder:"DIR" help:"Data directory, or a database file: that of the application, or that of a program which embeds outlog (${default})."`
}

func (d dataDir) log() locate.Log { return locate.Log(d.Dir) }

// checkDefaultDir is checkFound for a command that uses the default of --dir.
func checkDefaultDir(command *kong.Context, w io.Writer) error {
	dir, file := findFlag(command.Selected(), "dir"), findFlag(command.Selected(), "file")
	if dir == nil || dir.Default == "" || isGiven(command, dir) || (file != nil && isGiven(command, file)) {
		return nil
	}
	return checkFound(w, locate.Request{}, dir.Default)
}

// checkFound prints a remark if the directory that was found for a command line may be the wrong
// one. It returns an error if the command must not use the directory.
func checkFound(w io.Writer, line locate.Request, found string) error {
	doubt, err := line.Doubt(found)
	if doubt != "" {
		fmt.Fprintln(w, "outlog:", human.Printable(doubt))
	}
	return err
}

// dirOf is the directory that a parsed command line is about.
func dirOf(command *kong.Context) string {
	for _, f := range command.Selected().Flags {
		if f.Name == "dir" {
			return f.Target.String()
		}
	}
	return locate.DefaultDir()
}

// newDataDir makes the directory that a command fills, or accepts an empty one. It
// never uses a directory that holds data. Without a name it is a temporary one.
func newDataDir(command, name string) (dir string, temporary bool, err error) {
	if name == "" {
		dir, err = os.MkdirTemp("", "outlog-"+command+"-") // mode 0700
		return dir, true, err
	}
	if dir, err = filepath.Abs(name); err != nil {
		return "", false, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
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
