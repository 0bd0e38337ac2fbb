package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/service/settings"
	"outlog/internal/upkeep/health"
)

// place is a directory that the service writes to.
type place struct {
	Dir string `json:"dir"`
	platform.FileSystem
	Refused string `json:"refused,omitempty"` // why nothing can be written there
}

// placesOf returns the existing directories that a service writes to.
func placesOf(c *settings.Config) (list []place) {
	data := dataDir{c.Dir}
	dirs := []string{data.log().Folder()}
	if c.NATS.URL == "" {
		dirs = append(dirs, data.log().Stream())
	}
	if c.Archive != "" {
		dirs = append(dirs, c.Archive)
	}
	for _, dir := range dirs {
		if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		p := place{Dir: dir, FileSystem: platform.FileSystemOf(dir)}
		if err := platform.TryWrite(dir); err != nil {
			p.Refused = err.Error()
		}
		list = append(list, p)
	}
	return list
}

// diagnosePlaces turns places into findings.
func diagnosePlaces(list []place) (found []health.Reason) {
	for _, p := range list {
		if p.Refused != "" {
			found = append(found, health.Reason{Component: "directory", Symptom: health.ReadOnly, Severity: health.Problem, Detail: p.Refused,
				Advice: fmt.Sprintf(platform.BySystem("`ls -ld %s` shows whose it is, `findmnt -T %[1]s` how it is mounted",
					"`ls -ld %s` shows whose it is, `mount` how it is mounted", "`icacls %s` shows who may use it"), human.Word(p.Dir))})
		}
		if p.Memory {
			found = append(found, health.Reason{Component: "directory", Symptom: health.Memory, Severity: health.Warning, Detail: p.Dir + " is on " + p.Name,
				Advice: "move the data directory to a disk"})
		}
	}
	return found
}

// placesText names the file system, or that of each place when they differ.
func placesText(list []place) string {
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

func (p place) name() string { return cmp.Or(p.Name, "not known") }
