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

// Place is a directory that the service writes to.
type Place struct {
	Dir string `json:"dir"`
	platform.FileSystem
	Refused string `json:"refused,omitempty"` // why nothing can be written there

	full bool // that is because its disk is full
}

// directory is the component of the findings about places.
const directory = "directory"

// placesOf returns the existing directories that a service writes to.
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
			p.Refused, p.full = err.Error(), store.IsFull(err)
		}
		list = append(list, p)
	}
	return list
}

// diagnosePlaces turns places into findings.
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

// PlacesText names the file system, or that of each place when they differ.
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
