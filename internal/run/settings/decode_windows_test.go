package settings

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"outlog/internal/base/platform"
)

func TestWindowsPaths(t *testing.T) {
	d := decoder{Config: &Config{}, inFile: true}
	d.File = `D:\shop\outlog.yaml`
	for path, want := range map[string]string{
		`dir\app.db`:  `D:\shop\dir\app.db`,
		`\dir\app.db`: `D:\dir\app.db`,
		`/dir/app.db`: `D:\dir\app.db`,
		`C:\app.db`:   `C:\app.db`,
		`C:app.db`:    platform.Absolute(`C:app.db`),
	} {
		assert.Equal(t, want, d.resolvePath(path), path)
	}
}
