// The branch that this page works in. It is fixed for a page load, so that no pending edit can reach another database.

/** null: the server itself. */
export const openBranch: string | null = new URLSearchParams(location.search).get('branch') || null;

/** The pages that work in a branch. */
export const BRANCH_PAGES = ['data', 'explore'];

export const branchUrl = (name: string, page: string): string => `./?${new URLSearchParams({ branch: name })}#/${page}`;
