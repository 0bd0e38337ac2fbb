// This file is CommonJS in both builds, because import.meta exists in only one of them.
import { createRequire } from 'node:module'

/** The package that holds the binary for this machine. */
export const platformPackage = `outlog-${process.platform}-${process.arch}`

/**
 * Returns the path of the binary in the platform's package, or undefined if that is not installed.
 *
 * package.json does not list those packages as dependencies. They are in no public registry,
 * so npm would install whatever another publisher has put there under their names.
 */
export function packagedBinary(): string | undefined {
  try {
    return createRequire(__filename).resolve(`${platformPackage}/outlog${process.platform === 'win32' ? '.exe' : ''}`)
  } catch {
    return undefined
  }
}
