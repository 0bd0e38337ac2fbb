package settings

import (
	"fmt"

	"github.com/goccy/go-yaml/token"
)

// maxNesting is how many levels of lists and mappings a file may have.
const maxNesting = 200

// checkNesting refuses a file with more than maxNesting levels. It runs before the parser, whose
// memory grows with the square of the depth.
func (d *yamlDocument) checkNesting(tokens token.Tokens) error {
	brackets := 0
	var indents []int // The columns of the open lists and mappings outside brackets.
	for _, tok := range tokens {
		switch tok.Type {
		case token.SequenceStartType, token.MappingStartType:
			brackets++
		case token.SequenceEndType, token.MappingEndType:
			brackets = max(brackets-1, 0)
		}

		isKey := tok.NextType() == token.MappingValueType
		isEntry := tok.Type == token.SequenceEntryType || tok.Type == token.MappingKeyType
		if isEntry || (isKey && brackets == 0) {
			// An entry closes every level that is indented as far or further, and opens its own.
			for len(indents) > 0 && indents[len(indents)-1] >= tok.Position.Column {
				indents = indents[:len(indents)-1]
			}
			indents = append(indents, tok.Position.Column)
		}

		if brackets+len(indents) > maxNesting {
			return d.errorAt(positionOf(tok), fmt.Sprintf("lists and mappings are nested more than %d levels deep; "+
				"check the brackets and the indentation", maxNesting))
		}
	}
	return nil
}
