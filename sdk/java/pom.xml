<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>io.corewheel</groupId>
  <artifactId>corewheel</artifactId>
  <version>0.2.0</version>
  <licenses><license><name>Apache-2.0</name></license></licenses>
  <properties><maven.compiler.release>17</maven.compiler.release></properties>
  <build><sourceDirectory>src</sourceDirectory></build>
</project>
