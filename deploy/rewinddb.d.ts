// Adds RewindDB's options and fields to the types of rethinkdb-ts. Copy it next to your sources: docs/javascript.md.
import 'rethinkdb-ts';

// In an ES module, the path resolves only with its extension.
declare module 'rethinkdb-ts/lib/types.js' {
  interface RunOptions {
    /** Runs the query as a serializable transaction. */
    atomic?: boolean;
    /** Reads the data at a recovery target, such as '-10m', 'index:48210' or a time. */
    at?: string | Date | RDatum<Date>;
    /** The number of unsent changes that a changefeed of this query may hold. */
    changefeedQueueSize?: number;
    /** Makes the query safe to repeat: a repeat with this key writes nothing, and returns the first result. */
    idempotencyKey?: string;
    /** Unix time in seconds after which the key is forgotten, and the query is refused. */
    idempotencyDeadline?: number;
    /** Labels the query's writes in the query history. */
    queryLabel?: string;
    /** Names and values that the query history records with the query's writes. */
    tags?: Record<string, string>;
    /** Reads from the snapshot with this ID in `rethinkdb.views`. */
    view?: string;
  }

  /** `readMode: 'atomic'` means the same as `atomic: true`. */
  type AtomicReadOptions = Omit<RunOptions, 'readMode' | 'noreply' | 'profile'> & { readMode: 'atomic' };

  interface RQuery<T = any> {
    run(options: AtomicReadOptions): Promise<T>;
    run(connection: Connection, options: AtomicReadOptions): Promise<T>;
  }

  interface ChangesOptions {
    /** Adds `position` to each change. */
    includePositions?: boolean;
    /** Starts after the change with this `position`. Implies `includePositions`. */
    resumeAfter?: string;
    /** Seconds between items that have only a `position`. Implies `includePositions`. */
    heartbeat?: number;
  }

  interface LiveOptions extends Pick<ChangesOptions, 'includeInitial' | 'includeStates' | 'includeTypes' | 'squash'> {
    /** Reports the query's whole result whenever it changes. */
    live: true;
  }

  interface RDatum<T = any> {
    changes(options: LiveOptions): RFeed<Changes<T | null>>;
  }

  interface RSingleSelection<T = any> {
    changes(options: LiveOptions): RFeed<Changes<T | null>>;
  }

  interface RStream<T = any> {
    changes(options: LiveOptions): RFeed<Changes<T[]>>;
  }

  interface Changes<T = any> {
    position?: string;
  }

  interface IndexOptions {
    /** Refuses a row whose key in this index belongs to another row. */
    unique?: boolean;
  }

  interface IndexStatus {
    unique?: boolean;
  }

  interface IndexChangeResult {
    /** Names the uniqueness or row expiry that ended with the index. */
    warnings?: string[];
  }

  type Info = ReturnType<RQuery['info']> extends RDatum<infer Fields> ? Fields : never;

  interface TableInfo extends Info {
    expiry?: { index: string; paused: boolean };
  }

  interface TableConfig {
    /** Constraints that the table no longer enforces. null accepts their loss. */
    lost_constraints?: string[] | null;
    unique_indexes?: string[];
    /** A JSON Schema that every row must match. It is returned as JSON text. null removes it. */
    schema?: string | object | null;
    /** Deletes each row when its time in the index has passed. null ends that. */
    expiry?: { index: string; paused?: boolean } | null;
  }

  interface Grants {
    read?: boolean | null;
    write?: boolean | null;
    connect?: boolean | null;
    config?: boolean | null;
    /** Whether the user may read earlier versions of rows. It is granted unless it is denied. */
    history?: boolean | null;
  }

  interface GrantResult {
    granted: number;
    permissions_changes: Array<ValueChange<Grants>>;
  }

  interface RTable<T = any> {
    config(): RSingleSelection<TableConfig>;
    info(): RDatum<TableInfo>;
    indexCreate(indexName: RValue<string>, options: IndexOptions): RDatum<IndexChangeResult>;
    grant(userName: string, options: Grants): RDatum<GrantResult>;
  }

  /** An event of a database's change stream. */
  type StreamEvent<T = any> =
    | { type: 'reset' }
    | { type: 'put'; table: string; key: any; new_val: T }
    | { type: 'delete'; table: string; key: any }
    | { type: 'create_table'; table: string; primary_key: string }
    | { type: 'rename_table'; table: string; to: string }
    | { type: 'drop_table' | 'alter_table'; table: string }
    | { type: 'commit'; position: string; log_index: number; time: Date };

  interface RDatabase {
    changes<T = any>(options?: Pick<ChangesOptions, 'includeInitial' | 'resumeAfter'>): RFeed<StreamEvent<T>>;
    grant(userName: string, options: Grants): RDatum<GrantResult>;
  }

  interface R {
    grant(userName: string, options: Grants): RDatum<GrantResult>;
  }
}
