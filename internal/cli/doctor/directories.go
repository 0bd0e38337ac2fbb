package doctor

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/cli/locate"
	"outlog/internal/health"
	"outlog/node"
	"outlog/store"
)

// Directory describes a directory that the service writes to.
type Directory struct {
	Dir string `json:"dir"`
	platform.FileSystem
	WriteError string `json:"refused,omitempty"` // empty if a test write has succeeded

	isDiskFull bool // The test write has failed because the disk is full.
}

// directoryComponent is the health component of the findings about directories.
const directoryComponent = "directory"

// probeDirectories tries a write in each existing directory that the service writes to, and
// identifies its file system.
func probeDirectories(log locate.Log, config node.Options) (dirs []Directory) {
	paths := []string{log.Folder()}
	if config.NATS.URL == "" && !config.NoBroker {
		paths = append(paths, log.Stream())
	}
	if config.Archive != "" {
		paths = append(paths, config.Archive)
	}

	for _, path := range paths {
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
			continue
		}

		dir := Directory{Dir: path, FileSystem: platform.FileSystemOf(path)}
		if err := platform.TryWrite(path); err != nil {
			dir.WriteError = err.Error()
			dir.isDiskFull = store.IsFull(err)
		}
		dirs = append(dirs, dir)
	}
	return dirs
}

// diagnoseDirectories reports the directories that are full, not writable, or held in memory.
func diagnoseDirectories(dirs []Directory) (findings []health.Reason) {
	for _, dir := range dirs {
		if dir.isDiskFull {
			findings = append(findings, health.DiskFull.Reason(directoryComponent, dir.WriteError, health.AdviceFull))
		} else if dir.WriteError != "" {
			advice := platform.BySystem("`ls -ld %s` shows whose it is, `findmnt -T %[1]s` how it is mounted",
				"`ls -ld %s` shows whose it is, `mount` how it is mounted", "`icacls %s` shows who may use it")
			findings = append(findings, health.NotWritable.Reason(directoryComponent, dir.WriteError,
				fmt.Sprintf(advice, human.ShellQuote(dir.Dir))))
		}

		if dir.Memory {
			findings = append(findings, health.DirectoryInRAM.Reason(directoryComponent, dir.Dir+" is on "+dir.Name,
				"move the data directory to a disk"))
		}
	}
	return findings
}

// FileSystemsText returns the name of the directories' file system. If they are on different file
// systems, it lists each directory with its own.
func FileSystemsText(dirs []Directory) string {
	var texts []string
	allSame := true
	for _, dir := range dirs {
		texts = append(texts, dir.Dir+": "+dir.fileSystemName())
		allSame = allSame && dir.Name == dirs[0].Name
	}

	if allSame && len(dirs) > 0 {
		return dirs[0].fileSystemName()
	}
	return strings.Join(texts, ", ")
}

func (d Directory) fileSystemName() string { return cmp.Or(d.Name, "not known") }
