package warren.spring;

import java.nio.charset.StandardCharsets;
import java.util.HexFormat;
import java.util.Optional;
import java.util.UUID;

/**
 * The random ID of a database, which the Rust library shares. Its name in {@code warren_state}
 * depends on the database's location, so a copy from a template or a dump gets a new ID.
 */
final class DatabaseId {

  private DatabaseId() {}

  static Optional<String> read(Database database) {
    return database.state(name(database));
  }

  /** Empty only on a replica whose primary has not assigned an ID yet. */
  static Optional<String> readOrAssign(Database database) {
    String name = name(database);
    if (database.state(name).isEmpty() && database.isWritable()) {
      database.replaceState(name, null, UUID.randomUUID().toString());
    }
    return database.state(name);
  }

  private static String name(Database database) {
    String query =
        switch (database.dialect()) {
          case POSTGRES, OTHER ->
              "select system_identifier || '/' || (select oid from pg_database"
                  + " where datname = current_database()) from pg_control_system()";
          case MYSQL -> "select database()";
          case SQLITE -> "select file from pragma_database_list where name = 'main'";
        };
    String location = database.sql(query).query(String.class).single();
    return "database:"
        + HexFormat.of().formatHex(Inbox.sha256(location.getBytes(StandardCharsets.UTF_8)));
  }
}
