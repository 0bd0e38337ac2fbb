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

// Definition returns the definition of the outbox table in a tool's format. A comment in the text
// tells the user how to apply it.
func Definition(tool string) (string, error) {
	b, err := definitions.ReadFile("outbox/" + tool + ".txt")
	if err != nil {
		return "", fmt.Errorf("%w: unknown tool %q; valid tools: %s", ErrInvalidOption, tool, strings.Join(Tools, ", "))
	}
	return string(b), nil
}
