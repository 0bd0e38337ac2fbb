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
	"outlog/internal/maintenance/health"
	"outlog/internal/service/locate"
	"outlog/internal/service/settings"
	"outlog/store"
)

// Directory describes a directory that the service writes to.
type Place struct {
	Dir string `json:"dir"`
	platform.FileSystem
	Refused string `json:"refused,omitempty"` // It is empty if a test write has succeeded.

	full bool // The test write has failed because the disk is full.
}

// directoryComponent is the health component of the findings about directories.
const directory = "directory"

// probeDirectories tries a write in each existing directory that the service writes to, and
// identifies its file system.
func placesOf(c *settings.Config) (list []Place) {
	log := locate.Log(c.Dir)
	dirs := []string{log.Folder()}
	if c.NATS.URL == "" {
		dirs = append(dirs, log.Stream())
	}
	if c.Archive != "" {
		dirs = append(dirs, c.Archive)
	}

	for _, dir := range dirs {
		if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
			continue
		}

		p := Place{Dir: dir, FileSystem: platform.FileSystemOf(dir)}
		if err := platform.TryWrite(dir); err != nil {
			p.Refused = err.Error()
			p.full = store.IsFull(err)
		}
		list = append(list, p)
	}
	return list
}

// diagnoseDirectories reports the directories that are full, not writable, or held in memory.
func diagnosePlaces(list []Place) (found []health.Reason) {
	for _, p := range list {
		if p.full {
			found = append(found, health.DiskFull.Reason(directory, p.Refused, health.AdviceFull))
		} else if p.Refused != "" {
			advice := platform.BySystem("`ls -ld %s` shows whose it is, `findmnt -T %[1]s` how it is mounted",
				"`ls -ld %s` shows whose it is, `mount` how it is mounted", "`icacls %s` shows who may use it")
			found = append(found, health.NotWritable.Reason(directory, p.Refused, fmt.Sprintf(advice, human.ShellQuote(p.Dir))))
		}

		if p.Memory {
			found = append(found, health.DirectoryInRAM.Reason(directory, p.Dir+" is on "+p.Name, "move the data directory to a disk"))
		}
	}
	return found
}

// FileSystemsText returns the name of the directories' file system. If they are on different file
// systems, it lists each directory with its own.
func PlacesText(list []Place) string {
	var texts []string
	same := true
	for _, p := range list {
		texts = append(texts, p.Dir+": "+p.name())
		same = same && p.Name == list[0].Name
	}

	if same && len(list) > 0 {
		return list[0].name()
	}
	return strings.Join(texts, ", ")
}

func (p Place) name() string { return cmp.Or(p.Name, "not known") }
