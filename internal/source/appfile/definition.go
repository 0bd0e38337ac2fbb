package appfile

import (
	"embed"
	"fmt"
	"strings"
)

//go:embed outbox/*.txt
var definitions embed.FS

// Tools lists the formats that Definition supports: plain SQL and several migration tools.
var Tools = []string{"sql", "django", "rails", "alembic", "drizzle", "prisma", "laravel", "ef"}

// Definition returns the outbox table as a tool needs it, with a comment that says what to
// do with it.
func Definition(tool string) (string, error) {
	b, err := definitions.ReadFile("outbox/" + tool + ".txt")
	if err != nil {
		return "", fmt.Errorf("%w: no tool %q, there are %s", ErrInvalidOption, tool, strings.Join(Tools, ", "))
	}
	return string(b), nil
}
