package console

import (
	"io/fs"
	"net/http"
	"net/url"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEveryActionIsComplete(t *testing.T) {
	for name, actionType := range actionTypes {
		t.Run(name, func(t *testing.T) {
			require.NotEmpty(t, actionType.label)
			require.NotNil(t, actionType.check)
			require.NotNil(t, actionType.preview)
			require.NotNil(t, actionType.run)
		})
	}

	t.Run("each button of the pages has an action", func(t *testing.T) {
		files, err := fs.Glob(pageFiles, "pages/*.html")
		require.NoError(t, err)
		button := regexp.MustCompile(`name="do" value="(\w+)"`)

		var buttons int
		for _, file := range files {
			if file == "pages/sites.html" { // Its forms have their own handler.
				continue
			}
			source, err := pageFiles.ReadFile(file)
			require.NoError(t, err)
			for _, match := range button.FindAllSubmatch(source, -1) {
				require.Contains(t, actionTypes, string(match[1]), file)
				buttons++
			}
		}
		require.NotZero(t, buttons)
	})
}

func TestUnknownActionIsRefused(t *testing.T) {
	_, pages, _, _ := startShop(t)

	response := post(pages, url.Values{"do": {"rewind"}, "consumer": {"stock & co"}, "to": {"now"}, "confirm": {"yes"}})

	require.Equal(t, http.StatusBadRequest, response.Code)
	require.Contains(t, response.Body.String(), "is not a known action")
}
