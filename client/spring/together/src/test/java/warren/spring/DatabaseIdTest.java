package warren.spring;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

class DatabaseIdTest {

  private static String idOf(Path file) {
    Database database = new Database(new DriverManagerDataSource("jdbc:sqlite:" + file), null);
    Tables.create(database);
    return DatabaseId.readOrAssign(database).orElseThrow();
  }

  @Test
  void aCopyGetsItsOwnId(@TempDir Path directory) throws IOException {
    Path original = directory.resolve("original.db");
    String id = idOf(original);
    assertThat(idOf(Files.copy(original, directory.resolve("copy.db")))).isNotEqualTo(id);
    assertThat(idOf(original)).isEqualTo(id);
  }
}
