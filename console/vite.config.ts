import { defineConfig } from 'vite';

// Builds must be reproducible, because the built files are committed (see `make console`). File names have no hashes,
// so a change to one page touches only that page's files; the server adds a version to their URLs.
export default defineConfig({
  base: './',
  oxc: { jsx: { runtime: 'automatic', importSource: 'preact' } },
  build: {
    outDir: '../proxy/console',
    emptyOutDir: true,
    target: 'es2022',
    modulePreload: { polyfill: false },
    chunkSizeWarningLimit: 900,
    reportCompressedSize: true,
    rolldownOptions: {
      output: {
        entryFileNames: 'assets/[name].js',
        chunkFileNames: 'assets/[name].js',
        assetFileNames: 'assets/[name][extname]',
      },
    },
  },
  server: {
    proxy: Object.fromEntries(
      ['/ajax', '/session', '/metrics', '/explorer'].map(path => [path, 'http://127.0.0.1:8080']),
    ),
  },
});
