package standalone

import _ "outlog/replica" // `outlog run` and `outlog restore` need it. A user's program chooses for itself.
