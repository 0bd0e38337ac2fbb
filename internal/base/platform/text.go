package platform

import (
	"io"
	"os"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// TextReader decodes a file that a person has saved. Editors and shells on Windows begin one with a byte order
// mark, and may write UTF-16. The result is UTF-8 without the mark. A file without a mark passes unchanged.
func TextReader(file io.Reader) io.Reader {
	return transform.NewReader(file, unicode.BOMOverride(transform.Nop))
}

// ReadText is os.ReadFile for a file that a person may have saved; see TextReader.
func ReadText(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	return io.ReadAll(TextReader(file))
}
