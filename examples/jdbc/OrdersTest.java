// A JDBC suite for either engine. With the driver's JAR file in CLASSPATH, run:
//
//   sixfold run --prepare 'sixfold sql < schema.sql' -- java OrdersTest.java
//
// For MySQL, add `--engine mysql`.

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;

public class OrdersTest {
    public static void main(String[] arguments) throws SQLException {
        anOrderIsVisibleAfterItsCommit();
        aDuplicateIsRefused();
        System.out.println("2 tests passed");
    }

    static void anOrderIsVisibleAfterItsCommit() throws SQLException {
        try (var writer = connect(); var other = connect()) {
            writer.setAutoCommit(false);
            order(writer, 1, "book");
            expect(0, count(other, "book"));
            writer.commit();
            expect(1, count(other, "book"));
        }
    }

    static void aDuplicateIsRefused() throws SQLException {
        try (var connection = connect()) {
            order(connection, 2, "lamp");
            try {
                order(connection, 2, "lamp");
            } catch (SQLException refusal) {
                expect("23", refusal.getSQLState().substring(0, 2));
            }
            expect(1, count(connection, "lamp"));
        }
    }

    static Connection connect() throws SQLException {
        return DriverManager.getConnection(System.getenv("JDBC_DATABASE_URL"));
    }

    static void order(Connection connection, int id, String item) throws SQLException {
        try (var insert = connection.prepareStatement("INSERT INTO orders VALUES (?, ?)")) {
            insert.setInt(1, id);
            insert.setString(2, item);
            insert.executeUpdate();
        }
    }

    static int count(Connection connection, String item) throws SQLException {
        try (var query = connection.prepareStatement("SELECT count(*) FROM orders WHERE item = ?")) {
            query.setString(1, item);
            var rows = query.executeQuery();
            rows.next();
            return rows.getInt(1);
        }
    }

    static void expect(Object expected, Object found) {
        if (!expected.equals(found)) {
            throw new AssertionError("expected " + expected + ", but found " + found);
        }
    }
}
