package cli

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestResponseLine(t *testing.T) {
	assert.Equal(t, "exit status 3", responseLine(3, "exit status 3\n\n"))
	assert.Equal(t, `422 refused: { "code": 422 }`, responseLine(422, "refused\n{\r\n\t\"code\": 422\r\n}"))
	assert.Equal(t, "refused: "+strings.Repeat("é", 59)+"…", responseLine(0, "refused\n"+strings.Repeat("é", 61)))
}
