package settings

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

func TestCronWithoutQuotes(t *testing.T) {
	expressions := []string{
		"* * * * *", "*/15 * * * *", "* 2 * * *", "0 2 * * *", "0 */6 * * *", "@daily", "@every 6h",
		"0 2,14 * * *", "0,20,40 * * * *", "0 2 * * mon,fri", "0 2,*/6 * * *",
	}
	layouts := map[string]string{
		"indented":  "backups:\n  dir: copies\n  cron: %s\n  keep: 7\n",
		"in braces": "backups: { dir: copies, cron: %s, keep: 7 }\n",
	}

	for name, layout := range layouts {
		for _, expression := range expressions {
			t.Run(name+" "+expression, func(t *testing.T) {
				config, err := load(t, fmt.Sprintf(layout, expression))

				if err != nil {
					require.ErrorContains(t, err, " quotes")
					require.NotRegexp(t, "not indented|unknown key", err.Error())
					return
				}
				require.Equal(t, expression, config.Backups.Cron)
			})
		}
	}
}

func TestFilesInEachEncoding(t *testing.T) {
	const text = "# Café\ndatabase: app.db\ndeliver:\n  crm:\n    webhook: https://crm.example\n" +
		"    headers:\n      Authorization: file:secret\n      X-Shop: >-\n        Café\n        Olé\n"

	for name, encode := range testkit.TextEncodings {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			file := filepath.Join(dir, "outlog.yaml")
			require.NoError(t, os.WriteFile(file, encode(text), 0o600))
			require.NoError(t, os.WriteFile(filepath.Join(dir, "secret"), encode("Bearer abc\n"), 0o600))

			config, err := Load(Input{Service: Run, File: file})

			require.NoError(t, err)
			headers := webhookOf(&config.Targets[0]).Headers
			require.Equal(t, "Bearer abc", headers["Authorization"])
			require.Equal(t, "Café Olé", headers["X-Shop"])

			require.NoError(t, os.WriteFile(file, encode(text+"retention: soon\n"), 0o600))
			_, err = Load(Input{Service: Run, File: file})
			require.ErrorContains(t, err, "outlog.yaml:11:1: ")
		})
	}
}
