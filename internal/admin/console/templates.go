package console

import (
	"embed"
	"html/template"
	"io/fs"
	"regexp"
	"sync"
)

//go:embed pages/*.html pages/refresh.js
var pageFiles embed.FS

//go:embed pages/style.css
var styleSheet string

// templates are parsed on first use, so that a program that shows no page starts sooner.
var templates = sync.OnceValue(func() *template.Template { return template.Must(parsePages()) })

func parsePages() (*template.Template, error) {
	names, err := fs.Glob(pageFiles, "pages/*.html")
	if err != nil {
		return nil, err
	}

	pages := template.New("").Funcs(templateFuncs)
	for _, name := range names {
		source, err := pageFiles.ReadFile(name)
		if err != nil {
			return nil, err
		}
		if _, err := pages.New(name).Parse(joinLines(string(source))); err != nil {
			return nil, err
		}
	}
	return pages, nil
}

// joinLines removes a template's layout by the rule of JSX: a line break next to a tag or an action
// disappears with its indentation, and any other becomes a space. Indentation would otherwise show in
// text areas and before punctuation, and keep an empty cell from matching :empty.
func joinLines(source string) string {
	const lineBreak = `\s*\n\s*`
	nextToMarkup := regexp.MustCompile(`(>|}})` + lineBreak + `|` + lineBreak + `(<|{{)`)

	source = nextToMarkup.ReplaceAllString(source, "$1$2")
	return regexp.MustCompile(lineBreak).ReplaceAllString(source, " ")
}
