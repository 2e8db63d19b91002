<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>io.corewheel</groupId>
  <artifactId>corewheel</artifactId>
  <version>0.4.0</version>
  <name>Corewheel</name>
  <description>Versioned keys, locks, state machines and jobs on Corewheel</description>
  <url>https://github.com/corewheel/corewheel</url>
  <licenses><license><name>Apache-2.0</name><url>https://www.apache.org/licenses/LICENSE-2.0.txt</url></license></licenses>
  <developers><developer><name>The Corewheel authors</name><url>https://github.com/corewheel/corewheel</url></developer></developers>
  <scm>
    <url>https://github.com/corewheel/corewheel</url>
    <connection>scm:git:https://github.com/corewheel/corewheel.git</connection>
    <developerConnection>scm:git:ssh://git@github.com/corewheel/corewheel.git</developerConnection>
  </scm>
  <properties><maven.compiler.release>17</maven.compiler.release></properties>
  <build><sourceDirectory>src</sourceDirectory></build>
</project>
