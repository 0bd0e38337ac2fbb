package backups

import "unicode/utf8"

// JSON has only UTF-8, so a path with other bytes comes back changed. The manifest has such a path a second time, as
// bytes.

// asInJSON returns a path as it comes back from JSON.
func asInJSON(path string) string { return string([]rune(path)) }

// bytesUnlessUTF8 returns nil for a path that JSON preserves.
func bytesUnlessUTF8(path string) []byte {
	if utf8.ValidString(path) {
		return nil
	}
	return []byte(path)
}

func (m *Manifest) encodePaths() {
	m.DatabaseBytes = bytesUnlessUTF8(m.Database)
	for i, app := range m.Apps {
		m.Apps[i].PathBytes = bytesUnlessUTF8(app.Path)
	}
}

func (m *Manifest) decodePaths() {
	if m.DatabaseBytes != nil {
		m.Database = string(m.DatabaseBytes)
	}
	for i, app := range m.Apps {
		if app.PathBytes != nil {
			m.Apps[i].Path = string(app.PathBytes)
		}
	}
}
